// The parts of which pages are made.

import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect } from "preact/hooks";

import { useOutages } from "../problems";

interface Link {
  title: string;
  href: string;
}

interface PageProps {
  title: string;
  /** The pages above this one. */
  trail?: Link[];
  /** Shown beside the title. */
  summary?: ComponentChildren;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, trail, summary, actions, children }: PageProps): VNode {
  const { summary: outage } = useOutages();
  // Not `useEffect`, which waits for a paint that a hidden tab does not get.
  useLayoutEffect(() => {
    document.title = `${outage && `⚠ ${outage} · `}${title} · Warren`;
  }, [title, outage]);
  return (
    <>
      <div class="page-head">
        {trail && (
          <nav aria-label="Breadcrumb">
            {trail.map(({ title, href }) => (
              <span key={href}>
                <a href={href}>{title}</a>
              </span>
            ))}
          </nav>
        )}
        <h1>{title}</h1>
        {summary && <div class="row muted">{summary}</div>}
        {actions && <div class="row end">{actions}</div>}
      </div>
      {children}
    </>
  );
}

interface CardProps {
  /** Also names the region, so it must be unique on its page. */
  title: string;
  hint?: ComponentChildren;
  actions?: ComponentChildren;
  /** Whether the content reaches the card's edges, as a table does. */
  flush?: boolean;
  children?: ComponentChildren;
}

export function Card({ title, hint, actions, flush, children }: CardProps): VNode {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <div class="card-head">
        <h2 id={id}>{title}</h2>
        {hint && <span class="muted small">{hint}</span>}
        {actions && <div class="row end">{actions}</div>}
      </div>
      <div class={flush ? "card-flush" : "card-body"}>{children}</div>
    </section>
  );
}

export function Tabs({ label, tabs }: { label: string; tabs: (Link & { current: boolean })[] }): VNode {
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map(({ title, href, current }) => (
        <a key={title} href={href} aria-current={current ? "page" : undefined}>
          {title}
        </a>
      ))}
    </nav>
  );
}

/** Names with their values; `large` for a page's key figures. */
export function Facts({ facts, large }: { facts: [string, ComponentChildren][]; large?: boolean }): VNode {
  return (
    <dl class={large ? "figures card" : "facts"}>
      {facts.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

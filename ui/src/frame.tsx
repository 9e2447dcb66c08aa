// The navigation around all pages.

import type { ComponentChildren, VNode } from "preact";

import { usePath } from "./router";

const SECTIONS = [
  "Overview",
  "Stacks",
  "Services",
  "Nodes",
  "Ingresses",
  "Jobs",
  "Volumes",
  "Backups",
  "Incidents",
  "Events",
].map((title) => ({
  title,
  segment: title === "Overview" ? "" : title.toLowerCase(),
}));

export function Frame({ account, children }: { account?: ComponentChildren; children: ComponentChildren }): VNode {
  const path = usePath();
  return (
    <>
      <header class="top">
        <a class="skip" href="#content">
          Skip to content
        </a>
        <span class="brand">
          <Logo /> Warren
        </span>
        <nav aria-label="Main">
          {SECTIONS.map(({ segment, title }) => (
            <a key={segment} href={`/${segment}`} aria-current={path.split("/")[1] === segment ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <div class="account">{account}</div>
      </header>
      <main id="content" tabIndex={-1}>
        {children}
      </main>
    </>
  );
}

export function Logo(): VNode {
  return <img class="logo" alt="" src={document.querySelector<HTMLLinkElement>("link[rel=icon]")?.href} />;
}

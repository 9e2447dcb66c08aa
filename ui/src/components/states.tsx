// How an object is doing, and what stands in for data that is missing.

import type { ComponentChildren, VNode } from "preact";

import { isTransient, type Query } from "../live";

export type Tone = "ok" | "busy" | "warn" | "bad" | "idle";

interface Toned {
  tone: Tone;
  children?: ComponentChildren;
}

export function Status({ tone, children }: Toned): VNode {
  return <span class={`status ${tone}`}>{children}</span>;
}

export function Notice({ tone, children }: Toned): VNode {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {children}
    </div>
  );
}

/** `command` is what would fill the place. */
export function Empty(props: { title: string; command?: string; children?: ComponentChildren }): VNode {
  return (
    <div class="empty">
      <strong>{props.title}</strong>
      {props.children && <p>{props.children}</p>}
      {props.command && <code>{props.command}</code>}
    </div>
  );
}

/** Renders a query's data, or says why there is none. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }): VNode {
  if (query.data !== undefined) return <>{children(query.data)}</>;
  if (query.error) return <Notice tone={isTransient(query.error) ? "warn" : "bad"}>{query.error.rawMessage}</Notice>;
  return (
    <div class="empty loading" aria-busy="true">
      Loading…
    </div>
  );
}

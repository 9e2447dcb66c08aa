import type { VNode } from "preact";

import type { Rule } from "./rules";

/** What a rule matches, as a link if a browser can open it. */
export function RuleMatch({ rule: { match, url } }: { rule: Rule }): VNode {
  if (url === undefined) return <code>{match}</code>;
  return (
    <a href={url} target="_blank" rel="noreferrer">
      <code>{match}</code>
    </a>
  );
}

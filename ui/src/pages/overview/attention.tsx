// The list of what needs attention.

import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { Node } from "#proto/node";
import { api } from "../../api";
import { Card } from "../../components/layout";
import { Notice, Status } from "../../components/states";
import { count } from "../../format";
import { useQuery } from "../../live";
import { POLL_MS } from "../lists";
import { concernsOf, type ConcernGroup } from "./concerns";

/** Rows of a group that are shown at first, and how many each click adds. */
const [FIRST_ROWS, MORE_ROWS] = [4, 25];

export function Attention({ nodes = [] }: { nodes?: Node[] }): VNode {
  const { data, error } = useQuery(api.problems.listProblems, {}, POLL_MS);
  const total = data?.problems.length ?? 0;
  const isLoading = !data && !error;
  return (
    <Card
      title="Needs attention"
      hint={total > 0 && count(total)}
      actions={data?.incomplete && <span class="muted small">Not all members have been heard from yet</span>}
      flush
    >
      {error && <Notice tone="warn">Could not check for problems: {error.rawMessage}</Notice>}
      <ul class="concerns" aria-busy={isLoading}>
        {concernsOf(data?.problems ?? [], nodes).map((group) => (
          <Group key={group.id} {...group} />
        ))}
        {total === 0 && !error && !data?.incomplete && (
          <li>
            {isLoading ? <Status tone="idle">Checking…</Status> : <Status tone="ok">Nothing needs attention</Status>}
          </li>
        )}
      </ul>
    </Card>
  );
}

function Group({ concerns }: ConcernGroup): VNode {
  const [limit, setLimit] = useState(FIRST_ROWS);
  // The last concern takes no more room than the button would.
  const shown = concerns.length > limit + 1 ? concerns.slice(0, limit) : concerns;
  return (
    <>
      {shown.map(({ subject, href, label, tone, lines, incidentHref }) => (
        <li key={`${subject} ${label}`} class="concern">
          <Status tone={tone}>{label}</Status>
          <a href={href}>{subject}</a>
          <div class="muted">
            {lines.map((line) => (
              <div key={line}>{line}</div>
            ))}
            {incidentHref && (
              <p>
                <a href={incidentHref}>Show the incident</a>
              </p>
            )}
          </div>
        </li>
      ))}
      {shown.length < concerns.length && (
        <li>
          <button class="quiet" onClick={() => setLimit(limit + MORE_ROWS)}>
            {count(concerns.length - limit)} more like this…
          </button>
        </li>
      )}
    </>
  );
}

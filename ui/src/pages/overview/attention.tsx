// The outages, and the list of what else needs attention.

import type { VNode } from "preact";
import { useContext, useState } from "preact/hooks";

import type { Node } from "#proto/node";
import { Card } from "../../components/layout";
import { Prose } from "../../components/prose";
import { Status } from "../../components/states";
import { count } from "../../format";
import { ProblemsContext } from "../../problems";
import { OutageCards } from "../outage/cards";
import { concernsOf, type ConcernGroup } from "./concerns";

/** Rows of a group that are shown at first, and how many each click adds. */
const [FIRST_ROWS, MORE_ROWS] = [4, 25];

export function Attention({ nodes = [] }: { nodes?: Node[] }): VNode {
  const { data, error, outages } = useContext(ProblemsContext);
  const onCards = new Set(outages.all.flatMap(({ problems }) => problems));
  const others = data?.problems.filter((problem) => !onCards.has(problem)) ?? [];
  const total = others.length;
  const isLoading = !data && !error;
  const list = (
    <Card
      title="Needs attention"
      hint={total > 0 && count(total)}
      actions={data?.incomplete && <span class="muted small">Not all members have been heard from yet</span>}
      flush
    >
      <ul class="concerns" aria-busy={isLoading}>
        {concernsOf(others, nodes).map((group) => (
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
  return (
    <>
      <OutageCards outages={outages.all} />
      {(outages.all.length === 0 || total > 0 || data?.incomplete) && list}
    </>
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
              <div key={line}>
                <Prose text={line} />
              </div>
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

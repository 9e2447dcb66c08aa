import type { VNode } from "preact";

import type { Finding, MeasurementGap } from "#proto/findings";
import { Status } from "../../components/states";
import { ago, seconds } from "../../format";
import "./findings.css";

interface FindingListProps {
  findings: readonly Finding[];
  gaps?: readonly MeasurementGap[];
}

/** Lists what the measurements show, and then which of them are missing. */
export function FindingList({ findings, gaps = [] }: FindingListProps): VNode | null {
  if (findings.length + gaps.length === 0) return null;
  const nodesByCause = new Map<string, string[]>();
  for (const { message, hostname } of gaps) nodesByCause.set(message, [...(nodesByCause.get(message) ?? []), hostname]);
  return (
    <ul class="findings">
      {findings.map(({ message, overFor }, i) => (
        <li key={i}>
          <Status tone={overFor ? "idle" : "warn"}>
            <span>
              {message}
              {overFor && <span class="muted">; last seen {ago(seconds(overFor))}</span>}
            </span>
          </Status>
        </li>
      ))}
      {[...nodesByCause].map(([cause, nodes]) => (
        <li key={cause} class="muted">
          <Status tone="idle">
            Measurements of {nodes.join(", ")} are missing: {cause}
          </Status>
        </li>
      ))}
    </ul>
  );
}

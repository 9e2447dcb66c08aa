import type { VNode } from "preact";

import type { Finding, MeasurementGap } from "#proto/findings";
import { Status } from "../../components/states";
import { ago, seconds } from "../../format";
import "./findings.css";

const GAPS_NAMED = 10;

interface FindingListProps {
  findings: readonly Finding[];
  gaps?: readonly MeasurementGap[];
}

/** Lists what the measurements show, and then which of them are missing. */
export function FindingList({ findings, gaps = [] }: FindingListProps): VNode | null {
  if (findings.length + gaps.length === 0) return null;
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
      {gaps.length > 0 && (
        <li class="muted">
          <Status tone="idle">Measurements are incomplete: {describeGaps(gaps)}.</Status>
        </li>
      )}
    </ul>
  );
}

/** The message about a node that has answered continues its name, like "runs without the kernel probes". */
function describeGaps(gaps: readonly MeasurementGap[]): string {
  const named = gaps
    .slice(0, GAPS_NAMED)
    .map(({ hostname, message, window }) =>
      window ? `${hostname} ${message}` : `${hostname} has sent none (${message})`,
    );
  if (gaps.length > named.length) named.push(`and ${gaps.length - named.length} more`);
  return named.join("; ");
}

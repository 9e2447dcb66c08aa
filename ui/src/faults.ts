// How the manager's faults and severities are shown. The pages have no limits of their own for failing or slow.

import { Severity, type Fault } from "#proto/fault";
import type { Tone } from "./components/states";
import { percent } from "./format";

/** Findings and causes of earlier releases have no severity, and look like warnings. */
export function severityTone(severity: Severity): Tone {
  if (severity === Severity.CRITICAL) return "bad";
  return severity === Severity.INFO ? "idle" : "warn";
}

/** Formats a fault's share of failures. As in the sentence of its cause, only all is 100 %. */
export function failedPercent(share: number): string {
  return percent(share < 1 ? Math.min(share, 0.99) : 1);
}

/** Returns the most severe fault with failures; of several, the one with the largest share. */
export function worstFailing(faults: readonly (Fault | undefined)[]): Fault | undefined {
  const failing = faults.filter((fault): fault is Fault => fault?.failedShare !== undefined);
  return failing.sort((a, b) => b.severity - a.severity || (b.failedShare ?? 0) - (a.failedShare ?? 0))[0];
}

/** Like "100 %", or "100 % rejected". */
export function faultText({ failedShare = 0, isRejecting }: Fault): string {
  return `${failedPercent(failedShare)}${isRejecting ? " rejected" : ""}`;
}

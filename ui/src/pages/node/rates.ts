// What a node and its containers use now, from the counters in its last two reports.

import type { ContainerStats, NodeStats, StreamStatsResponse } from "#proto/stats";
import { seconds } from "../../format";
import type { Usage } from "../usage";

type Sample = NodeStats | ContainerStats;

function cpuCores(before: Sample | undefined, now: Sample): number | undefined {
  if (!before?.takenAt || !now.takenAt) return undefined;
  const elapsed = seconds(now.takenAt) - seconds(before.takenAt);
  const used = Number(now.cpuUsageNanos - before.cpuUsageNanos) / 1e9;
  // A restart resets the counter, and a clock can be set back.
  return elapsed > 0 && used >= 0 ? used / elapsed : undefined;
}

function samples(report: StreamStatsResponse | undefined): Map<string, Sample> {
  const byId = new Map<string, Sample>(report?.containers.map((it) => [it.containerId, it]));
  return report?.node ? byId.set(report.node.nodeId, report.node) : byId;
}

/** Returns the use by the id of the node or container. */
export function usageBetween(
  before: StreamStatsResponse | undefined,
  now: StreamStatsResponse | undefined,
): Map<string, Usage> {
  const earlier = samples(before);
  return new Map(
    [...samples(now)].map(([id, it]) => [
      id,
      { cpuCores: cpuCores(earlier.get(id), it), memoryBytes: Number(it.memoryBytes) },
    ]),
  );
}

import { create } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";

import { GetHistoryResponseSchema, type GetHistoryResponse } from "#proto/history";
import type { IncidentChart } from "#proto/incident";
import { seconds } from "../../format";

/** Converts an incident's chart to what the panels draw; `undefined` if it has no requests. */
export function historyOf(chart?: IncidentChart): GetHistoryResponse | undefined {
  if (!chart?.start || !chart.step || !chart.points.some(({ requests }) => requests)) return undefined;
  const { points } = chart;
  const step = seconds(chart.step);
  return create(GetHistoryResponseSchema, {
    // The columns of a chart begin at multiples of the step.
    start: timestampFromMs(1000 * step * Math.round(seconds(chart.start) / step)),
    step: chart.step,
    steps: points.length,
    requestRate: points.map(({ requests }) => requests ?? NaN),
    requestFailureRate: points.map(({ failures }) => failures ?? NaN),
    requestTimes: { p50: points.map(({ p50 }) => p50 ?? NaN), p99: points.map(({ p99 }) => p99 ?? NaN) },
  });
}

import type { VNode } from "preact";
import { useMemo } from "preact/hooks";

import type { GetHistoryResponse } from "#proto/history";
import { Chart, type ChartContent, type ChartProps } from "./chart";
import type { Line } from "./plot";
import { latest, peak, roundTicks } from "./series";
import { clock, divide, timelineOf } from "./timeline";

interface TimeChartProps extends ChartProps {
  /** Lines without any known value are left out. */
  lines: (history: GetHistoryResponse) => Line[];
  format: (value: number | undefined) => string;
  /** The axis reaches at least this value, so that noise does not look like load. */
  floor?: number;
  /** Whether ticks are powers of two apart. */
  binary?: boolean;
}

function contentOf(history: GetHistoryResponse, props: TimeChartProps): ChartContent | undefined {
  const { format, floor = 0, binary } = props;
  const lines = props.lines(history).filter(({ values }) => values.some(Number.isFinite));
  if (lines.length === 0) return undefined;
  const timeline = timelineOf(history);
  const ticks = roundTicks(Math.max(floor, ...lines.map(({ values }) => peak(values))), binary);
  const describe = ({ label, values }: Line) =>
    `Peak of ${format(peak(values))} ${label} at ${clock(timeline.from + values.indexOf(peak(values)) * timeline.step)}.`;
  return {
    timeline,
    drawing: { lines, ticks, range: [0, peak(ticks)], tickLabel: (tick) => (tick === 0 ? "0" : format(tick)) },
    columns: divide(timeline, timeline.step),
    read: (step) =>
      lines.map((line) => ({
        line,
        label: line.label,
        value: format(step === undefined ? latest(line.values) : line.values[step]),
      })),
    description: lines.map(describe).join(" "),
  };
}

/** Lines over time, on an axis that begins at zero. */
export function TimeChart(props: TimeChartProps): VNode {
  const { data } = props.history;
  return <Chart {...props} content={useMemo(() => data && contentOf(data, props), [data])} />;
}

import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import uPlot from "uplot";

import type { DurationHistory } from "#proto/history";
import { count, duration, UNKNOWN } from "../format";
import { Chart, type ChartContent, type ChartProps, type Reading } from "./chart";
import { durationAt, heatColumns, quantile, rowRange, rowTicks, shade, SHADES, type HeatColumn } from "./heat";
import { token } from "./plot";
import { contains, middle, timelineOf, type Timeline } from "./timeline";

/** In pixels. It shows a single observation also in a column that has only just begun. */
const MIN_CELL = { width: 5, height: 3 };

interface HeatmapProps extends ChartProps {
  times: DurationHistory | undefined;
  /** What one observation is, like "start". */
  noun: string;
}

function paint(plot: uPlot, columns: HeatColumn[], most: number): void {
  const { ctx } = plot;
  const colors = Array.from({ length: SHADES }, (_, index) => token(`--heat-${index + 1}`));
  const at = (value: number, scale: string) => Math.round(plot.valToPos(value, scale, true));
  const seam = Math.round(uPlot.pxRatio);
  ctx.save();
  for (const { from, to, cells } of columns) {
    const width = Math.max(at(to, "x") - at(from, "x") - seam, MIN_CELL.width * seam);
    for (const [row, observations] of cells) {
      const height = Math.max(at(row, "y") - at(row + 1, "y") - seam, MIN_CELL.height * seam);
      ctx.fillStyle = colors[shade(observations, most) - 1] ?? "";
      ctx.fillRect(at(from, "x"), at(row + 1, "y"), width, height);
    }
  }
  ctx.restore();
}

function Legend({ most, noun }: { most: number; noun: string }): VNode {
  const label = `Colours from 1 to ${count(most, noun)} in a cell`;
  const lowest = shade(1, most);
  return (
    <span class="chart-shades" role="img" aria-label={label} title={label}>
      1
      <span>
        {Array.from({ length: SHADES - lowest + 1 }, (_, index) => (
          <b key={index} style={{ background: `var(--heat-${lowest + index})` }} />
        ))}
      </span>
      {most > 1 && count(most)}
    </span>
  );
}

function contentOf(timeline: Timeline, times: DurationHistory, noun: string): ChartContent | undefined {
  const { summary } = times;
  if (summary === undefined || times.buckets.length === 0) return undefined;
  const columns = heatColumns(timeline, times);
  const most = Math.max(...columns.flatMap(({ cells }) => [...cells.values()]));
  const rows = [...new Set(times.buckets)];
  const range = rowRange(rows);

  const figures = (total?: number, p50?: number, p99?: number): Reading[] =>
    total === 1
      ? [{ label: `in 1 ${noun}`, value: `≈ ${duration(p50)}` }]
      : [
          { label: "p50", value: duration(p50) },
          { label: "p99", value: duration(p99) },
          { label: `${noun}s`, value: total === undefined ? UNKNOWN : count(total) },
        ];
  function read(index?: number): Reading[] {
    const column = index === undefined ? undefined : columns[index];
    if (column === undefined) return figures(Number(summary?.count), summary?.p50, summary?.p99);
    if (column.total === 0 && timeline.gaps.some((gap) => contains(gap, middle(column)))) return figures();
    return figures(column.total, quantile(column, 0.5), quantile(column, 0.99));
  }

  const tickLabel = (row: number) => duration(durationAt(row));
  return {
    timeline,
    drawing: { lines: [], range, ticks: rowTicks(range), tickLabel, paint: (plot) => paint(plot, columns, most) },
    columns,
    read,
    description: `${count(summary.count, noun)} took between ${tickLabel(Math.min(...rows))} and ${tickLabel(Math.max(...rows) + 1)}.`,
    legend: <Legend most={most} noun={noun} />,
  };
}

/** How many operations took how long, over time. */
export function Heatmap({ times, noun, ...chart }: HeatmapProps): VNode {
  const { data } = chart.history;
  const content = useMemo(() => data && times && contentOf(timelineOf(data), times, noun), [data, times, noun]);
  return <Chart {...chart} content={content} />;
}

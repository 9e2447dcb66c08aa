// Histograms of durations as the cells of a heatmap. A row is a bucket of the API: half a power of two.

import type { DurationHistory } from "#proto/history";
import { contains, divide, type Span, type Timeline } from "./timeline";

/** The number of colours, `--heat-1` and so on. */
export const SHADES = 6;
/** Steps are merged beyond this, which keeps a cell wide enough to see and to point at. */
const MAX_COLUMNS = 48;
const MIN_ROWS = 12;

export interface HeatColumn extends Span {
  /** Observations by row. */
  cells: Map<number, number>;
  total: number;
}

/** Returns the duration at a row's lower edge. */
export function durationAt(row: number): number {
  return 2 ** (row / 2);
}

export function heatColumns(timeline: Timeline, times: DurationHistory): HeatColumn[] {
  const { from, to, step } = timeline;
  const length = step * Math.ceil((to - from) / step / MAX_COLUMNS);
  const columns = divide(timeline, length).map((span): HeatColumn => ({ ...span, cells: new Map(), total: 0 }));
  for (const [cell, index] of times.steps.entries()) {
    const column = columns.find((span) => contains(span, from + index * step));
    const [row, count] = [times.buckets[cell], times.counts[cell]];
    if (column === undefined || row === undefined || !count) continue;
    column.cells.set(row, (column.cells.get(row) ?? 0) + count);
    column.total += count;
  }
  return columns;
}

/** Returns a quantile in seconds, interpolated within its row. */
export function quantile({ cells, total }: HeatColumn, share: number): number | undefined {
  let rank = share * total;
  for (const [row, count] of [...cells].sort(([a], [b]) => a - b)) {
    if (rank <= count) return durationAt(row + rank / count);
    rank -= count;
  }
  return undefined;
}

/** Returns a cell's colour from 1 to `SHADES`, on a logarithmic scale. Small counts use only the strong colours. */
export function shade(count: number, most: number): number {
  if (most <= SHADES) return SHADES - (most - count);
  return 1 + Math.round(((SHADES - 1) * Math.log(count)) / Math.log(most));
}

/** Returns the ends of an axis with a margin around all of `rows`. */
export function rowRange(rows: readonly number[]): [number, number] {
  const [low, high] = [Math.min(...rows), Math.max(...rows) + 1];
  const margin = Math.max(1, Math.ceil((MIN_ROWS - (high - low)) / 2));
  return [low - margin, high + margin];
}

/** Returns the positions of round durations on that axis. */
export function rowTicks([low, high]: [number, number]): number[] {
  const factors = high - low > 17 ? [1] : [1, 3];
  return [1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 0.1, 1, 10, 120, 1200]
    .flatMap((base) => factors.map((factor) => 2 * Math.log2(base * factor)))
    .filter((row) => low <= row && row <= high);
}

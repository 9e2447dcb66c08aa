import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { DurationHistorySchema } from "#proto/history";
import { heatColumns, quantile, rowRange, rowTicks, shade, SHADES } from "./heat";

test("merged steps keep their observations and their column as the window moves on", () => {
  for (const moved of [0, 1, 7]) {
    const hour = { from: 10 * moved, to: 3600 + 10 * moved, step: 10, gaps: [] };
    const steps = [0, 8 - moved, 14 - moved, 15 - moved, 359];
    const times = create(DurationHistorySchema, { steps, buckets: [0, 4, -3, -3, 0], counts: [1, 2, 3, 5, 1] });
    const columns = heatColumns(hour, times);
    const [first, second] = columns;
    assert.ok(first && second);
    assert.deepEqual([first.total, columns.at(-1)?.total], [1, 1]);
    assert.deepEqual([second.from, second.to, second.total, second.cells.get(-3)], [80, 160, 10, 8]);
    assert.deepEqual([quantile(second, 0.8), quantile(second, 0.9)], [0.5, 2 ** 2.25]);
  }
});

test("a single observation has the strongest colour, and still has one beside a million", () => {
  assert.deepEqual([shade(1, 1), shade(1, 1e6), shade(1e6, 1e6)], [SHADES, 1, SHADES]);
});

test("the axis surrounds any duration from 2 µs to 10 min, with two to six ticks", () => {
  for (let row = -38; row <= 18; row++) {
    const [low, high] = rowRange([row]);
    const ticks = rowTicks([low, high]).length;
    assert.ok(low < row && row + 1 < high && ticks >= 2 && ticks <= 6, `row ${row}`);
  }
});

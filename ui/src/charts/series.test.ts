import assert from "node:assert/strict";
import { test } from "node:test";

import { isolated, latest, plotted, roundTicks, shares } from "./series";

test("what is unknown is neither drawn nor read as zero", () => {
  assert.deepEqual(plotted([1, NaN, 0]), [1, null, 0]);
  assert.deepEqual(plotted(shares([1, 0, 0, NaN], [4, 4, 0, NaN])), [0.25, 0, null, null]);
  assert.deepEqual(isolated([0, NaN, 1, 2, NaN, 3]), [0, 5]);
  assert.equal(latest([1, 2, NaN]), 2);
  assert.equal(latest([1, NaN, NaN, NaN]), undefined);
});

test("an axis has round ticks that reach the peak", () => {
  assert.deepEqual(roundTicks(61), [0, 20, 40, 60, 80]);
  assert.deepEqual(roundTicks(1), [0, 0.25, 0.5, 0.75, 1]);
  assert.deepEqual(roundTicks(0), roundTicks(1));
  assert.deepEqual(roundTicks(3000, true), [0, 1024, 2048, 3072]);
});

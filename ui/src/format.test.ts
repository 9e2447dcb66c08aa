import assert from "node:assert/strict";
import { test } from "node:test";

import { ago, bytes, count, duration, percent, rate } from "./format";

test("a figure takes the unit that it has after rounding", () => {
  assert.deepEqual([0.000_042, 0.001_26, 0.9999, 90].map(duration), ["42 µs", "1.3 ms", "1 s", "1.5 min"]);
  assert.deepEqual([0, 1023, 3n << 29n].map(bytes), ["0 B", "1 KiB", "1.5 GiB"]);
  assert.deepEqual([0.0333, 2500].map(rate), ["0.033/s", "2.5k/s"]);
});

test("neither an unknown figure nor a small share looks like zero", () => {
  assert.deepEqual([undefined, null, NaN, 0, 0.000_01, 0.412].map(percent), ["–", "–", "–", "0 %", "<0.1 %", "41 %"]);
});

test("counts and times are worded", () => {
  assert.deepEqual([count(1, "node"), count(1_200_000n, "query", "queries")], ["1 node", "1,200,000 queries"]);
  assert.deepEqual([-2, 119, -200_000].map(ago), ["just now", "1 min ago", "in 2 d"]);
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { totalUsage } from "./usage";

test("failure shares are weighted by requests, and what no service reports stays unknown", () => {
  const services = [
    { requestRate: 99, requestFailureShare: 0 },
    { requestRate: 1, requestFailureShare: 1 },
    { cpuCores: 0 },
  ];
  assert.deepEqual(totalUsage(services), {
    cpuCores: 0,
    memoryBytes: undefined,
    requestRate: 100,
    requestFailureShare: 0.01,
  });
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { StreamStatsResponseSchema } from "#proto/stats";
import { usageBetween } from "./rates";

function report(seconds: bigint, cpuSeconds: bigint, containerId = "web") {
  const sample = { takenAt: { seconds }, cpuUsageNanos: cpuSeconds * 10n ** 9n, memoryBytes: 7n };
  return create(StreamStatsResponseSchema, {
    node: { ...sample, nodeId: "node" },
    containers: [{ ...sample, containerId }],
  });
}

test("CPU use needs two readings of a counter that was not reset", () => {
  assert.deepEqual(Object.fromEntries(usageBetween(report(10n, 5n), report(12n, 8n, "new"))), {
    node: { cpuCores: 1.5, memoryBytes: 7 },
    new: { cpuCores: undefined, memoryBytes: 7 },
  });
  for (const next of [report(12n, 1n), report(10n, 6n)]) {
    assert.deepEqual(usageBetween(report(10n, 5n), next).get("web"), { cpuCores: undefined, memoryBytes: 7 });
  }
});

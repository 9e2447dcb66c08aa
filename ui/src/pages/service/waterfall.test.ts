import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ContainerSchema, ContainerState } from "#proto/container";
import { EventSchema } from "#proto/event";
import { milestones, steps } from "./waterfall";

const SECOND = 1_000_000_000n;

const container = create(ContainerSchema, {
  id: "a",
  nodeId: "n",
  revision: 2n,
  createdAt: { seconds: 100n },
  status: {
    state: ContainerState.FAILED,
    exitCode: 3,
    startedAt: { seconds: 107n },
    finishedAt: { seconds: 160n },
    kernel: { createNanos: SECOND, readyNanos: 2n * SECOND, stopNanos: SECOND },
    runtime: { pullNanos: 5n * SECOND, createNanos: 2n * SECOND, healthyNanos: 3n * SECOND },
  },
});

test("steps prefer the kernel's times, and are compared with those of other containers", () => {
  const runtime = { pullNanos: SECOND, createNanos: SECOND };
  const other = create(ContainerSchema, { id: "b", nodeId: "n", status: { runtime } });
  assert.deepEqual(
    steps(container, [container, other]).map((it) => [it.name, it.offset, it.took, it.source, it.slow]),
    [
      ["pull image", 0, 5, "agent", true],
      ["create", 5, 1, "kernel", false],
      ["listen", 6, 2, "kernel", false],
      ["become healthy", 6, 3, "agent", false],
      ["stop", 9, 1, "kernel", false],
    ],
  );
});

test("the record stands in for missing events", () => {
  const events = ["a", "b"].map((objectId) =>
    create(EventSchema, { objectId, type: "container.started", at: { seconds: 108n } }),
  );
  assert.deepEqual(
    milestones(container, events).map(({ after, name, message }) => `${after} ${name} ${message}`.trim()),
    ["0 created revision 2", "8 started", "10 ready", "60 failed exited with code 3"],
  );
});

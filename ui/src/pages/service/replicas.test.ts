import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { ContainerSchema, ContainerState } from "#proto/container";
import { RestartPolicySchema } from "#proto/service";
import { explain, groupReplicas, isTroubled, witness } from "./replicas";

const { PENDING, RUNNING, FAILED } = ContainerState;

/** Groups containers that were created in this order. */
function replicas(...containers: MessageInitShape<typeof ContainerSchema>[]) {
  const made = containers.map((fields, i) => {
    const { createdAt } = create(ContainerSchema, { createdAt: { seconds: BigInt(i) } });
    return { ...create(ContainerSchema, fields), desiredState: RUNNING, createdAt };
  });
  return groupReplicas(made);
}

test("a crashing replica stays troubled between its crashes, and is explained by the last one", () => {
  const [replica] = replicas(
    { slot: 1, status: { state: FAILED, exitCode: 1 } },
    { slot: 1, id: "crashed", failures: 1, status: { state: FAILED, exitCode: 137, oomKilled: true } },
    { slot: 1, failures: 2, status: { state: RUNNING, startedAt: { seconds: 100n } } },
  );
  assert.ok(replica);
  assert.equal(
    explain(replica, 101),
    "is ready; failed 2 times in a row before, last: exited with code 137 (out of memory)",
  );
  assert.deepEqual(
    [isTroubled(replica, 101), isTroubled(replica, 131), witness(replica)?.id],
    [true, false, "crashed"],
  );
});

test("each replica that does not serve says why", () => {
  const all = replicas(
    { slot: 10, status: { state: RUNNING }, silentNode: { hostname: "node-2", down: true } },
    { slot: 1, status: { state: PENDING, message: "no node has enough memory" } },
    { slot: 2, status: { state: RUNNING, readiness: { message: "not listening on 80/tcp" } } },
    { slot: 3, status: { state: FAILED, exitCode: 2 }, nextTryAt: { seconds: 8n } },
    { slot: 4, status: { state: FAILED, exitCode: 2 }, failures: 1 },
    { slot: 5, status: { state: RUNNING } },
  );
  const policy = create(RestartPolicySchema, { maxAttempts: 2 });
  assert.deepEqual(
    all.filter((it) => isTroubled(it, 0)).map((it) => explain(it, 0, policy)),
    [
      "is pending: no node has enough memory",
      "is running, but not ready: not listening on 80/tcp",
      "failed: exited with code 2; restarts in 8 s",
      "failed 2 times in a row, last: exited with code 2; its restart policy allows no further attempt",
      "is on node-2, which is down: its state is unknown",
    ],
  );
});

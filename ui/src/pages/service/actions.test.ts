import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { DeploymentPhase, DeploymentStrategy } from "#proto/deployment";
import { ServiceRevisionSchema } from "#proto/rollout";
import { ServiceSchema } from "#proto/service";
import { isStale, offeredRevision } from "./actions";

function canary(revision: bigint, step: number, phase = DeploymentPhase.WATCHING) {
  return create(ServiceSchema, {
    revision,
    deployment: { strategy: DeploymentStrategy.CANARY, steps: 2, step, phase },
  });
}

test("a confirmation holds only for the step and the revision that the user saw", () => {
  const later = [canary(2n, 1, DeploymentPhase.AWAITING_PROMOTION), canary(2n, 2), canary(3n, 1)];
  const stale = (kind: "promote" | "rollback" | "restart") => later.map((now) => isStale({ kind }, canary(2n, 1), now));
  assert.deepEqual(stale("promote"), [false, true, true]);
  // After an automatic rollback, another one would undo more than was meant.
  assert.deepEqual(stale("rollback"), [false, false, true]);
  assert.deepEqual(stale("restart"), [false, false, false]);
});

test("a rollback offers the manager's choice, or else the revision that was undone", () => {
  const revisions = [{ number: 1n }, { number: 2n }, { number: 3n, deployment: { restoresRevision: 1n } }].map(
    (revision) => create(ServiceRevisionSchema, revision),
  );
  assert.equal(offeredRevision(revisions, 1n)?.number, 1n);
  assert.equal(offeredRevision(revisions, 0n)?.number, 2n);
  assert.equal(offeredRevision(revisions.slice(0, 2), 0n), undefined);
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ObjectKind, PlanAction, PlanSchema, StackRevisionSchema } from "#proto/stack";
import { affected, objectName, outcome, rollbackWarnings, sourceOf } from "./plan";

const plan = create(PlanSchema, {
  objects: [
    { kind: ObjectKind.VOLUME, name: "old", action: PlanAction.ABSENT },
    { kind: ObjectKind.SECRET, name: "key", action: PlanAction.UNCHANGED },
    { kind: ObjectKind.SERVICE, name: "db", action: PlanAction.UPDATE, warnings: ["a second writer"] },
    { kind: ObjectKind.VOLUME, name: "new", action: PlanAction.KEEP },
    { kind: ObjectKind.JOB, name: "seed", action: PlanAction.DELETE },
  ],
});

test("a plan shows removals first, and nothing that is unchanged", () => {
  assert.deepEqual(
    affected(plan.objects).map((object) => `${objectName(object)} ${outcome(object)}`),
    ["job seed removed", "service db updated", "volume new kept"],
  );
});

test("a rollback warns of data that is gone or at risk", () => {
  assert.deepEqual(rollbackWarnings(plan), [
    "volume old was removed with its data, and is not restored",
    "a second writer",
  ]);
});

test("a revision names its source", () => {
  const revisions = [{}, { drift: true }, { restoresRevision: 2n }].map((fields) =>
    create(StackRevisionSchema, fields),
  );
  assert.deepEqual(revisions.map(sourceOf), ["apply", "changes outside of apply", "rollback to 2"]);
});

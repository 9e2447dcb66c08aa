import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { Severity } from "#proto/fault";
import { ProblemSchema } from "#proto/problem";
import { ServiceSchema } from "#proto/service";
import { Outages } from "./outages";

const FAILING = { objectKind: "service", kind: "requests_failing", severity: Severity.CRITICAL };

const outagesOf = (...problems: MessageInitShape<typeof ProblemSchema>[]) =>
  new Outages(problems.map((problem) => create(ProblemSchema, problem)));

const ready = (stack: string, name: string) =>
  create(ServiceSchema, { stack, spec: { name }, status: { desired: 1, running: 1, ready: 1, updated: 1 } });

test("the problems of one culprit are one outage, also across stacks", () => {
  const outages = outagesOf(
    { ...FAILING, stack: "", name: "db", cause: { chain: ["db"] } },
    { ...FAILING, stack: "shop", name: "web", incident: "i1", cause: { chain: ["web", "api", "default/db"] } },
    { objectKind: "service", kind: "disk_full", name: "db" },
    { objectKind: "service", kind: "disk_full", stack: "shop", name: "db" },
  );
  const [outage, ...others] = outages.all;
  assert.deepEqual([outage?.id, outage?.cause.chain[0], outage?.incident, others], ["db", "web", "i1", []]);
  assert.deepEqual(outage?.problems.map(({ stack, kind }) => `${stack} ${kind}`).at(-1), " disk_full");
  assert.deepEqual(
    [outages.touching("default"), outages.touching("shop", "api"), outages.touching("shop", "db")].map(
      (it) => it.length,
    ),
    [1, 1, 0],
  );
  assert.deepEqual(outages.stateOfService(ready("", "db")), { label: "failing", tone: "bad", isCulprit: true });
  assert.deepEqual(outages.stateOfService(ready("shop", "db")), { label: "ready", tone: "ok" });
  assert(outages.leadsToCulprit({ stack: "shop", name: "api" }, { stack: "", name: "db" }));
  assert.equal(outages.summary, "shop/web failing");
});

test("a second culprit behind the same service is a second outage", () => {
  const cause = { chain: ["web", "db"], others: [{ chain: ["web", "pay.example.com"] }] };
  const outages = outagesOf({ ...FAILING, name: "web", cause });
  assert.deepEqual(
    outages.all.map(({ id, cause }) => [id, cause.others.length]),
    [
      ["db", 0],
      ["pay.example.com", 0],
    ],
  );
  assert.equal(outages.summary, "web failing (+1)");
});

test("a problem that no request shows is no outage, even with a cause", () => {
  const outages = outagesOf({ objectKind: "service", kind: "cpu_throttling", name: "web", cause: { chain: ["web"] } });
  assert.deepEqual([outages.all, outages.summary], [[], ""]);
});

test("failures that are usual are no outage, and only a warning in lists", () => {
  const outages = outagesOf({ ...FAILING, severity: Severity.WARNING, name: "web", cause: { chain: ["web"] } });
  assert.deepEqual([outages.all, outages.stateOfService(ready("", "web"))], [[], { label: "failing", tone: "warn" }]);
});

test("a client's finding with the same cause is on the card, and not told again", () => {
  const web = { ...FAILING, stack: "shop", name: "web", cause: { chain: ["web", "db"] } };
  const [outage] = outagesOf(web, { ...web, kind: "connect_failures", severity: Severity.WARNING }).all;
  assert.equal(outage?.problems.at(-1)?.kind, "connect_failures");
});

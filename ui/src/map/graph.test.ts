import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { Severity, type FaultSchema } from "#proto/fault";
import { ServiceFindingsSchema } from "#proto/findings";
import { GetServiceMapResponseSchema, MapEdgeSchema, MapVertexKind } from "#proto/history";
import { ServiceSchema } from "#proto/service";
import { Outages } from "../outages";
import { capped, currentFault, ends, failures, graphOf, LIMITS, traffic, withRequests } from "./graph";

/** 1,000 services, the first 900 in a chain. Connects of s800 fail; s700 and s990 have a finding. */
function drawn(rateOf: (index: number) => number) {
  const names = Array.from({ length: 1000 }, (_, index) => `s${index}`);
  const fault = { severity: Severity.CRITICAL, failedShare: 0.5 };
  const map = create(GetServiceMapResponseSchema, {
    vertices: names.map((name) => ({ id: name, name, kind: MapVertexKind.SERVICE })),
    edges: names
      .slice(1, 900)
      .map((to, index) => ({ from: `s${index}`, to, rate: rateOf(index), fault: index === 800 ? fault : undefined })),
  });
  const status = { desired: 1, running: 1, ready: 1, updated: 1 };
  const services = names.map((name) => create(ServiceSchema, { spec: { name }, status }));
  const findings = ["s700", "s990"].map((name) => create(ServiceFindingsSchema, { name, findings: [{}] }));
  return capped(graphOf(map, { services, findings, jobs: [], outages: new Outages() }));
}

test("of 1,000 services the worst are drawn, whatever the rates", () => {
  const { edges, unconnected } = drawn((index) => index);
  assert.deepEqual(
    edges.slice(0, 3).map(({ source }) => source.name),
    ["s800", "s699", "s700"],
  );
  assert.equal(ends(edges).size, LIMITS.vertices);
  assert.deepEqual([unconnected[0]?.name, unconnected.length], ["s990", LIMITS.unconnected]);
  assert.deepEqual(ends(drawn((index) => 1000 - index).edges), ends(edges));
});

test("a label tells connects from a pool, and names the cause of failures", () => {
  const label = (figures: MessageInitShape<typeof MapEdgeSchema>) =>
    [traffic, failures].flatMap((describe) => describe(create(MapEdgeSchema, figures)));
  assert.deepEqual(label({ rate: 12, times: { p50: 85e-6 } }), ["12/s", "85 µs", ""]);
  assert.deepEqual(label({ sentBytesRate: 1024, receivedBytesRate: 1024 }), ["2 KiB/s", ""]);
  assert.deepEqual(label({ idle: true }), ["idle", ""]);
  assert.deepEqual(label({ rate: 2, failureShare: 1, failures: { refused: 9n, timeout: 0n } }), [
    "2/s",
    "100 % refused",
  ]);
  assert.deepEqual(label({ rate: 2, failureShare: 1, failures: { refused: 9n, timeout: 1n } }), [
    "2/s",
    "100 % failed",
  ]);
});

test("an edge's tone and label come from its fault, whatever has failed in the window", () => {
  const shown = (fault?: MessageInitShape<typeof FaultSchema>) => {
    const map = create(GetServiceMapResponseSchema, {
      vertices: [{ id: "web" }, { id: "db" }],
      edges: [{ from: "web", to: "db", rate: 2, failureShare: 0.27, failures: { refused: 9n }, fault }],
    });
    const { edges } = graphOf(map, { services: [], findings: [], jobs: [], outages: new Outages() });
    return edges.flatMap(({ tone, figures }) => [tone, currentFault(figures)]);
  };
  assert.deepEqual(shown(), ["ok", ""]);
  assert.deepEqual(shown({ severity: Severity.CRITICAL, failedShare: 1 }), ["bad", "100 % refused"]);
  assert.deepEqual(shown({ severity: Severity.CRITICAL, failedShare: 0.998 }), ["bad", "99 % refused"]);
  assert.deepEqual(shown({ severity: Severity.WARNING, failedShare: 0.1 }), ["bad", "10 % refused"]);
  assert.deepEqual(shown({ severity: Severity.INFO, failedShare: 0.02 }), ["warn", "2 % refused"]);
  assert.deepEqual(shown({ severity: Severity.CRITICAL, meanSeconds: 3 }), ["warn", "slow"]);
  assert.deepEqual(shown({ severity: Severity.INFO, meanSeconds: 0.05 }), ["ok", "slow"]);
});

test("an edge shows its requests rather than its connects", () => {
  const requests = { count: 90n, failures: 10n, perSecond: 9, p50Seconds: 2, p99Seconds: 3 };
  const edge = withRequests(
    create(MapEdgeSchema, { rate: 2, failureShare: 0.5, failures: { refused: 10n }, requests }),
  );
  assert.deepEqual([edge.rate, edge.failureShare, edge.times?.p50], [10, 0.2, 2]);
  assert.match(failures(edge), /failed$/);
});

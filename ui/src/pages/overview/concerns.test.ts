import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { TLSCertificateSchema } from "#proto/certificate";
import { ClusterCheckSchema } from "#proto/cluster";
import { ContainerSchema, ContainerState } from "#proto/container";
import { DeploymentPhase } from "#proto/deployment";
import { FindingKind, ServiceFindingsSchema } from "#proto/findings";
import { JobRunState, JobSchema } from "#proto/job";
import { NodeSchema, NodeStatus } from "#proto/node";
import { ServiceSchema } from "#proto/service";
import { concernsOf, type Snapshot } from "./concerns";

const WEB = { id: "s", stack: "shop", spec: { name: "web" }, status: { desired: 2, ready: 2 } };
const REPLICA = { serviceId: "s", serviceName: "web", slot: 1, desiredState: ContainerState.RUNNING };
const healthy = create(ServiceSchema, WEB);
const short = create(ServiceSchema, { ...WEB, status: { desired: 2, ready: 1 } });

function lines(snapshot: Snapshot, nowSeconds = 1000): string[] {
  const concerns = concernsOf(snapshot, 1000 * nowSeconds).flatMap((it) => it.concerns);
  return concerns.map(({ label, subject, detail }) => `${label} | ${subject} | ${detail}`);
}

test("the worst comes first, and a thousand services are one group", () => {
  const snapshot = {
    services: Array.from({ length: 1000 }, () => short),
    nodes: [create(NodeSchema, { conditions: [{}] }), create(NodeSchema, { status: NodeStatus.DOWN })],
    findings: [
      create(ServiceFindingsSchema, {
        stack: "shop",
        name: "web",
        findings: [{ kind: FindingKind.REQUEST_FAILURES, share: 1 }],
      }),
    ],
    certificates: [create(TLSCertificateSchema, { notAfter: {}, problems: ["it has expired"] })],
  };
  assert.deepEqual(
    concernsOf(snapshot, 1).map(({ tone, kind, concerns }) => `${tone}: ${concerns.length} ${kind}`),
    ["bad: 1 nodes", "bad: 1 findings", "bad: 1 certificates", "warn: 1 nodes", "warn: 1000 services"],
  );
});

test("a failed check is listed unless the objects of its kind are", () => {
  const checks = [create(ClusterCheckSchema, { name: "services", message: "0 of 1" })];
  assert.deepEqual(lines({ checks }), ["not ok | services | 0 of 1"]);
  assert.deepEqual(lines({ checks, services: [short] }), ["degraded | shop/web | 1/2 ready"]);
});

test("a crashing service stays in the list until it is stable", () => {
  const status = { state: ContainerState.FAILED, exitCode: 137, oomKilled: true };
  const failed = create(ContainerSchema, { ...REPLICA, status });
  const at = { seconds: 999n };
  const retried = (state: ContainerState) => [
    failed,
    create(ContainerSchema, { ...REPLICA, failures: 1, createdAt: at, status: { state, startedAt: at } }),
  ];
  const crashed = ["degraded | shop/web | 1/2 ready; web-1: exited with code 137 (out of memory)"];
  assert.deepEqual(lines({ services: [short], containers: [failed] }), crashed);
  assert.deepEqual(lines({ services: [short], containers: retried(ContainerState.STARTING) }), crashed);
  const running = { services: [healthy], containers: retried(ContainerState.RUNNING) };
  assert.deepEqual(lines(running), ["not stable yet | shop/web | web-1 restarted after 1 failure"]);
  assert.deepEqual(lines(running, 1060), []);
});

test("a rollback is listed for a day, and an ordinary deployment is not", () => {
  const rollback = { endedAt: {}, restoresRevision: 1n, message: "restored revision 1" };
  const services = [rollback, { phase: DeploymentPhase.ROLLING }].map((deployment) =>
    create(ServiceSchema, { ...WEB, deployment }),
  );
  assert.deepEqual(lines({ services }), ["rolled back | shop/web | restored revision 1"]);
  assert.deepEqual(lines({ services }, 25 * 3600), []);
});

test("findings count while they last and their service exists", () => {
  const found = [{ kind: FindingKind.DNS_FAILURES, message: "db: 40 NXDOMAIN" }, {}, { overFor: {} }];
  const findings = ["shop", "deleted"].map((stack) =>
    create(ServiceFindingsSchema, { stack, name: "web", findings: found }),
  );
  assert.deepEqual(lines({ services: [healthy], findings }), [
    "DNS failures | shop/web | db: 40 NXDOMAIN; and 1 more finding",
  ]);
});

test("a job has failed until a later run ends otherwise", () => {
  const failed = { number: 1, state: JobRunState.FAILED, message: "exited with code 2" };
  const then = (state: JobRunState) =>
    lines({ jobs: [create(JobSchema, { spec: { name: "report" }, runs: [failed, { state }] })] });
  assert.deepEqual(then(JobRunState.RUNNING), ["job failed | report | run 1: exited with code 2"]);
  assert.deepEqual(then(JobRunState.SUCCEEDED), []);
});

test("a replacement that finds no node is listed although the old container serves", () => {
  const status = { state: ContainerState.PENDING, message: "no suitable node", changedAt: { seconds: 999n } };
  const snapshot = { services: [healthy], containers: [create(ContainerSchema, { ...REPLICA, status })] };
  assert.deepEqual(lines(snapshot), []);
  assert.deepEqual(lines(snapshot, 1030), [
    "rollout stuck | shop/web | old containers still serve; web-1: no suitable node",
  ]);
});

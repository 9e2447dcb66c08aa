import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { timestampNow } from "@bufbuild/protobuf/wkt";

import { ContainerSchema, ContainerState, Health } from "#proto/container";
import { DeploymentPhase, VerdictOutcome } from "#proto/deployment";
import { Availability, NodeSchema, NodeStatus } from "#proto/node";
import { ScalingPhase } from "#proto/scaling";
import { ServiceSchema } from "#proto/service";
import { containerState, nodeState, replicaCount, serviceState, type State } from "./status";

const text = ({ label, tone }: State) => `${tone}: ${label}`;
const service = (init: MessageInitShape<typeof ServiceSchema>) => text(serviceState(create(ServiceSchema, init)));
const node = (init: MessageInitShape<typeof NodeSchema>) => text(nodeState(create(NodeSchema, init)));
const container = (init: MessageInitShape<typeof ContainerSchema>) =>
  text(containerState(create(ContainerSchema, init)));

test("only replicas that are known to be missing count against a service", () => {
  assert.equal(service({ status: { desired: 3, ready: 3 } }), "ok: ready");
  assert.equal(service({ status: { desired: 3, running: 3, ready: 2 } }), "warn: degraded");
  assert.equal(service({ status: { desired: 3 } }), "bad: not ready");
  assert.equal(service({ status: { desired: 3, unknown: 3 } }), "busy: unknown");
  assert.equal(service({ status: { desired: 1, completed: 1 } }), "idle: completed");
  assert.equal(service({ status: { desired: 1 }, unmetDependency: "waits for job migrate" }), "busy: waiting");
  assert.equal(service({ status: {} }), "idle: no replicas");
  const status = { desired: 4, ready: 1, completed: 2, unknown: 1 };
  assert.equal(replicaCount(create(ServiceSchema, { status })), "1/4 (2 completed, 1 unknown)");
});

test("a service with all its replicas still shows what became of its deployment", () => {
  const [status, verdict] = [{ desired: 1, ready: 1 }, { outcome: VerdictOutcome.WORSE }];
  const rollback = { endedAt: timestampNow(), restoresRevision: 1n };
  assert.equal(service({ status, deployment: rollback }), "warn: rolled back");
  assert.equal(service({ status, deployment: { endedAt: {} } }), "ok: ready");
  assert.equal(service({ status, deployment: { verdict } }), "warn: rollout failing");
  assert.equal(service({ status, deployment: { paused: true } }), "warn: paused");
  assert.equal(
    service({ status, deployment: { phase: DeploymentPhase.AWAITING_PROMOTION } }),
    "busy: awaiting promotion",
  );
});

test("a container's last report is not trusted once its node is silent", () => {
  const status = { state: ContainerState.RUNNING, health: Health.HEALTHY };
  assert.equal(container({ status }), "ok: running (healthy)");
  assert.equal(container({ status, silentNode: { down: true } }), "bad: running (node down)");
  assert.equal(container({ status, silentNode: {} }), "busy: running (node unknown)");
});

test("a container is ready over either address family", () => {
  const state = ContainerState.RUNNING;
  assert.equal(container({ status: { state, readiness: { ipv6: true } } }), "ok: running");
  assert.equal(container({ status: { state, readiness: {} } }), "warn: running (not ready)");
});

test("a node's availability does not hide its problems", () => {
  const availability = Availability.DRAINED;
  assert.equal(node({ status: NodeStatus.READY, availability }), "idle: ready, drained");
  assert.equal(node({ status: NodeStatus.READY, availability, containers: 1 }), "busy: ready, draining");
  assert.equal(node({ status: NodeStatus.DOWN, availability, containers: 1 }), "bad: down, drained");
  assert.equal(node({ status: NodeStatus.READY, availability, conditions: [{}] }), "warn: ready, drained");
});

test("a service that sleeps or wakes is not in trouble", () => {
  assert.equal(service({ scaling: { phase: ScalingPhase.ASLEEP }, status: {} }), "ok: asleep");
  assert.equal(service({ scaling: { phase: ScalingPhase.WAKING }, status: { desired: 1 } }), "busy: waking");
});

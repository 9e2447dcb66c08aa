// How objects are doing, in the words of the CLI.

import type { TLSCertificate } from "#proto/certificate";
import type { ClusterCheck } from "#proto/cluster";
import { ContainerState, Health, type Container } from "#proto/container";
import { DeploymentPhase, VerdictOutcome, type Deployment } from "#proto/deployment";
import type { Ingress } from "#proto/ingress";
import { JobRunState, type JobRun } from "#proto/job";
import { Availability, NodeStatus, type Node, type NodeCondition } from "#proto/node";
import { ScalingPhase } from "#proto/scaling";
import type { Service, ServiceStatus } from "#proto/service";
import type { Tone } from "./components/states";
import { seconds, UNKNOWN, word } from "./format";

export interface State {
  label: string;
  tone: Tone;
  /** Whether an outage begins here. */
  isCulprit?: boolean;
}

const WORST_FIRST: Tone[] = ["bad", "warn", "busy", "ok", "idle"];

/** Returns a key by which the worst sorts first. */
export function rank({ tone }: { tone: Tone }): number {
  return WORST_FIRST.indexOf(tone);
}

/** Items that are doing equally well keep their order. */
export function worstFirst<T>(items: readonly T[], stateOf: (item: T) => { tone: Tone }): T[] {
  return items.toSorted((a, b) => rank(stateOf(a)) - rank(stateOf(b)));
}

/** A service, or a stack with the sums of its services. */
interface Replicated {
  status?: ServiceStatus;
}

/** Like "2/3 (1 completed)". */
export function replicaCount({ status }: Replicated): string {
  if (!status) return UNKNOWN;
  const others = (["completed", "unknown"] as const).filter((it) => status[it] > 0).map((it) => `${status[it]} ${it}`);
  return `${status.ready}/${status.desired}${others.length > 0 ? ` (${others.join(", ")})` : ""}`;
}

/** Whether replicas are known to be missing. Those on nodes that a new leader has yet to hear from are not. */
export function lacksReplicas({ status }: Replicated): boolean {
  return status !== undefined && status.ready + status.completed + status.unknown < status.desired;
}

/** Judges by the numbers of replicas alone. */
export function replicaState({ status }: Replicated): State {
  if (!status || status.desired === 0) return { label: "no replicas", tone: "idle" };
  if (lacksReplicas({ status })) {
    return status.ready + status.unknown > 0
      ? { label: "degraded", tone: "warn" }
      : { label: "not ready", tone: "bad" };
  }
  if (status.unknown > 0) return { label: "unknown", tone: "busy" };
  return status.ready > 0 ? { label: "ready", tone: "ok" } : { label: "completed", tone: "idle" };
}

/** Whether a deployment waits for a dependency or an operator. */
function isWaiting({ phase }: Deployment): boolean {
  return phase === DeploymentPhase.WAITING || phase === DeploymentPhase.AWAITING_PROMOTION;
}

const ROLLBACK_SHOWN_SECONDS = 24 * 3600;

/** Returns `undefined` for a deployment that has ended well, and for a rollback of long ago. */
export function deploymentState(deployment: Deployment, nowMs: number): State | undefined {
  const isWorse = deployment.verdict?.outcome === VerdictOutcome.WORSE;
  const isRollback = deployment.restoresRevision !== 0n;
  if (deployment.endedAt) {
    const isRecent = nowMs / 1000 - seconds(deployment.endedAt) < ROLLBACK_SHOWN_SECONDS;
    if (isRollback) return isRecent ? { label: "rolled back", tone: "warn" } : undefined;
    return isWorse ? { label: "worse than before", tone: "warn" } : undefined;
  }
  if (deployment.paused) return { label: "paused", tone: "warn" };
  if (isRollback) return { label: "rolling back", tone: "warn" };
  if (isWorse) return { label: "rollout failing", tone: "warn" };
  return { label: isWaiting(deployment) ? word(DeploymentPhase, deployment.phase) : "deploying", tone: "busy" };
}

export function serviceState(service: Service): State {
  if (service.scaling?.phase === ScalingPhase.ASLEEP) return { label: "asleep", tone: "ok" };
  if (service.scaling?.phase === ScalingPhase.WAKING) return { label: "waking", tone: "busy" };
  if (service.unmetDependency !== "" && !service.deployment) return { label: "waiting", tone: "busy" };
  if (lacksReplicas(service)) return replicaState(service);
  const deploying = service.deployment && deploymentState(service.deployment, Date.now());
  if (deploying) return deploying;
  return service.status?.mixedImages ? { label: "different images", tone: "warn" } : replicaState(service);
}

export function hasEnded({ status }: Container): boolean {
  return status !== undefined && status.state >= ContainerState.COMPLETE;
}

/** Agents of earlier versions do not report readiness. */
function isUnready({ status }: Container): boolean {
  return status?.state === ContainerState.RUNNING && status.readiness?.ipv4 === false && !status.readiness.ipv6;
}

export function containerState(container: Container): State {
  const { state = ContainerState.NEW, health = Health.UNSPECIFIED } = container.status ?? {};
  const label = word(ContainerState, state);
  const noted = (note: string, tone: Tone) => ({ label: `${label} (${note})`, tone });
  if (hasEnded(container)) return { label, tone: state >= ContainerState.FAILED ? "bad" : "idle" };
  if (container.silentNode)
    return container.silentNode.down ? noted("node down", "bad") : noted("node unknown", "busy");
  if (container.desiredState === ContainerState.REMOVED) return noted("stopping", "idle");
  if (container.desiredState === ContainerState.DRAINING) return noted("draining", "idle");
  if (state !== ContainerState.RUNNING) return { label, tone: state === ContainerState.PENDING ? "warn" : "busy" };
  if (isUnready(container)) return noted("not ready", "warn");
  if (health === Health.UNSPECIFIED) return { label, tone: "ok" };
  if (health === Health.STARTING) return noted("starting", "busy");
  return noted(word(Health, health), health === Health.HEALTHY ? "ok" : "bad");
}

/** Says why a container is in its state; empty if there is nothing to say. */
export function containerMessage(container: Container): string {
  const { status } = container;
  if (!status) return "";
  const reasons = [
    isUnready(container) && status.readiness?.message,
    status.message,
    status.health === Health.UNHEALTHY && status.healthMessage,
    status.exitCode !== undefined && `exited with code ${status.exitCode}`,
  ];
  return (reasons.find(Boolean) || "") + (status.oomKilled && hasEnded(container) ? " (out of memory)" : "");
}

const NODE_TONES: Partial<Record<NodeStatus, Tone>> = {
  [NodeStatus.READY]: "ok",
  [NodeStatus.DOWN]: "bad",
  [NodeStatus.NOT_READY]: "bad",
};

export function nodeState({ status, statusMessage, availability, conditions, containers }: Node): State {
  const label = status === NodeStatus.UNSPECIFIED ? "unknown" : word(NodeStatus, status);
  // A ready node has a message if it has gone down too often to get new containers.
  const isImpaired = status === NodeStatus.READY && (conditions.length > 0 || statusMessage !== "");
  const tone = isImpaired ? "warn" : (NODE_TONES[status] ?? "busy");
  if (availability <= Availability.ACTIVE) return { label, tone };
  if (availability === Availability.DRAINED && containers > 0 && status !== NodeStatus.DOWN) {
    return { label: `${label}, draining`, tone: tone === "ok" ? "busy" : tone };
  }
  return { label: `${label}, ${word(Availability, availability)}`, tone: tone === "ok" ? "idle" : tone };
}

export function conditionState({ type, blocksScheduling }: NodeCondition): State {
  return { label: type, tone: blocksScheduling ? "bad" : "warn" };
}

const RUN_TONES: Partial<Record<JobRunState, Tone>> = {
  [JobRunState.SUCCEEDED]: "ok",
  [JobRunState.FAILED]: "bad",
  [JobRunState.STOPPED]: "idle",
};

export function jobRunState(run: JobRun | undefined): State {
  if (!run) return { label: "not run yet", tone: "idle" };
  return { label: word(JobRunState, run.state), tone: RUN_TONES[run.state] ?? "busy" };
}

/** The managers decide when an expiry is near, and list it among the problems. */
export function certificateState({ notAfter, problems, retryAt }: TLSCertificate, nowMs: number): State {
  if (!notAfter) return { label: "not issued", tone: retryAt ? "bad" : "busy" };
  if (seconds(notAfter) * 1000 <= nowMs) return { label: "expired", tone: "bad" };
  if (retryAt) return { label: "renewal failed", tone: "warn" };
  return problems.length > 0 ? { label: "not ok", tone: "warn" } : { label: "valid", tone: "ok" };
}

export function ingressState({ problems, spec }: Ingress): State {
  if (problems.length > 0) return { label: "not ok", tone: "warn" };
  return spec?.pause ? { label: "paused", tone: "busy" } : { label: "ok", tone: "ok" };
}

export function checkState({ ok, unknown }: ClusterCheck): State {
  if (ok) return { label: "ok", tone: "ok" };
  return unknown ? { label: "unknown", tone: "busy" } : { label: "not ok", tone: "warn" };
}

// What the records of a service's containers say, as `warren why` tells it.

import { ContainerState, Health, type Container } from "#proto/container";
import { RestartCondition, type RestartPolicy } from "#proto/service";
import { duration, seconds } from "../../format";
import { containerMessage, hasEnded } from "../../status";

/** A failure after this many seconds begins a new series: `HEALTHY_AFTER` in crates/cluster/rollout. */
const HEALTHY_AFTER = 30;

/** A slot of a service, or a node of a global one. */
export interface Replica {
  key: string;
  latest: Container;
  /** Newest first. */
  earlier: Container[];
}

export function replicaName({ serviceName, slot }: Pick<Container, "serviceName" | "slot">): string {
  return slot === 0 ? serviceName : `${serviceName}-${slot}`;
}

export function createdAt(container: Container): number {
  return container.createdAt ? seconds(container.createdAt) : 0;
}

export function groupReplicas(containers: readonly Container[]): Replica[] {
  const replicas = new Map<string, Replica>();
  for (const it of containers.toSorted((a, b) => Number(b.revision - a.revision) || createdAt(b) - createdAt(a))) {
    const key = it.slot === 0 ? it.nodeId : String(it.slot);
    const known = replicas.get(key);
    if (known) known.earlier.push(it);
    else replicas.set(key, { key, latest: it, earlier: [] });
  }
  return [...replicas.values()].sort((a, b) => a.latest.slot - b.latest.slot || a.key.localeCompare(b.key));
}

function stateOf(container: Container): ContainerState {
  return container.status?.state ?? ContainerState.NEW;
}

/** Agents of earlier versions report only health. */
function isReady({ status }: Container): boolean {
  if (status?.state !== ContainerState.RUNNING) return false;
  if (status.readiness) return status.readiness.ipv4 || status.readiness.ipv6;
  return status.health !== Health.STARTING && status.health !== Health.UNHEALTHY;
}

/** Returns the container whose failure the latest one makes up for. */
function lastFailure({ latest, earlier }: Omit<Replica, "key">): Container | undefined {
  if (latest.failures === 0 || hasEnded(latest)) return undefined;
  return earlier.find(({ revision }) => revision === latest.revision);
}

/** Whether a replica should serve and does not, or has not yet outlasted a series of failures. `now` is in seconds. */
export function isTroubled({ latest }: Replica, now: number): boolean {
  if (latest.desiredState !== ContainerState.RUNNING) return false;
  if (hasEnded(latest)) return stateOf(latest) >= ContainerState.FAILED || latest.nextTryAt !== undefined;
  const isYoung = now - (latest.status?.startedAt ? seconds(latest.status.startedAt) : now) < HEALTHY_AFTER;
  return latest.silentNode !== undefined || !isReady(latest) || (latest.failures > 0 && isYoung);
}

/** Returns the container whose output may say what is wrong with a replica. */
export function witness(replica: Replica): Container | undefined {
  const it = lastFailure(replica) ?? replica.latest;
  const hasRun = it.status?.startedAt !== undefined || it.status?.exitCode !== undefined;
  return hasRun && replica.latest.silentNode === undefined ? it : undefined;
}

/** Whether the restart policy leaves a failed container without a successor. */
function isFinal({ status, failures }: Container, policy: RestartPolicy): boolean {
  const ran = status?.startedAt && status.finishedAt ? seconds(status.finishedAt) - seconds(status.startedAt) : 0;
  const series = ran >= HEALTHY_AFTER ? 1 : (status?.failures ?? failures) + 1;
  return policy.condition === RestartCondition.NEVER || (policy.maxAttempts > 0 && series >= policy.maxAttempts);
}

function describeState(it: Container): string {
  const because = (what: string, why?: string) => (why ? `${what}: ${why}` : what);
  if (it.silentNode) {
    const { hostname, down } = it.silentNode;
    return `is on ${hostname}, which ${down ? "is down" : "has not been heard from yet"}: its state is unknown`;
  }
  if (!hasEnded(it) && it.desiredState === ContainerState.DRAINING) return "is draining, and stops soon";
  if (!hasEnded(it) && it.desiredState === ContainerState.REMOVED) return "is being stopped";
  switch (stateOf(it)) {
    case ContainerState.PENDING:
      return because("is pending", it.status?.message);
    case ContainerState.PREPARING:
      return because("is being prepared", it.status?.message);
    case ContainerState.STARTING:
      return "is being started";
    case ContainerState.RUNNING:
      if (isReady(it)) return "is ready";
      return because("is running, but not ready", containerMessage(it) || it.status?.healthMessage);
    case ContainerState.COMPLETE:
      return "has completed";
    case ContainerState.SHUTDOWN:
    case ContainerState.REMOVED:
      return "was stopped";
    case ContainerState.FAILED:
    case ContainerState.REJECTED:
      return because(
        it.failures > 0 ? `failed ${it.failures + 1} times in a row, last` : "failed",
        containerMessage(it),
      );
    default:
      return "waits for its node";
  }
}

/** Continues a sentence that begins with the replica's name. `now` is in seconds. */
export function explain(replica: Omit<Replica, "key">, now: number, policy?: RestartPolicy): string {
  const { latest } = replica;
  const clauses = [describeState(latest)];
  const wait = latest.nextTryAt ? seconds(latest.nextTryAt) - now : 0;
  if (wait > 0) clauses.push(`restarts in ${duration(Math.ceil(wait))}`);
  if (stateOf(latest) >= ContainerState.FAILED && policy && isFinal(latest, policy)) {
    clauses.push("its restart policy allows no further attempt");
  }
  const failed = lastFailure(replica);
  const times = latest.failures === 1 ? "once" : `${latest.failures} times in a row`;
  if (failed) clauses.push(`failed ${times} before, last: ${containerMessage(failed)}`);
  return clauses.join("; ");
}

// Decides what needs attention, and in which order.

import type { TLSCertificate } from "#proto/certificate";
import type { ClusterCheck } from "#proto/cluster";
import { ContainerState, type Container } from "#proto/container";
import { FindingKind, type ServiceFindings } from "#proto/findings";
import type { Ingress } from "#proto/ingress";
import { JobRunState, type Job } from "#proto/job";
import { NodeStatus, type Node } from "#proto/node";
import type { Service } from "#proto/service";
import { count, seconds, word } from "../../format";
import { groupBy } from "../../group";
import { containerName, nameOf, nodeName, qualified } from "../../names";
import { jobPath, nodePath, servicePath } from "../../paths";
import {
  certificateState,
  checkState,
  conditionState,
  containerMessage,
  containerState,
  deploymentState,
  hasEnded,
  ingressState,
  isWaiting,
  lacksReplicas,
  nodeState,
  replicaCount,
  serviceState,
  worstFirst,
  type State,
} from "../../status";
import { newestFirst, withoutReplaced, workloadPath } from "../workloads";

/** How long the replacement of a failed container must serve. It outlasts the 30 s of the managers' health check. */
const STABLE_AFTER_SECONDS = 60;
/** As in that check: how long a new container may wait for a node. */
const STUCK_AFTER_SECONDS = 30;

/** What is known of the cluster. Each part may be missing. */
export interface Snapshot {
  checks?: ClusterCheck[];
  nodes?: Node[];
  services?: Service[];
  containers?: Container[];
  findings?: ServiceFindings[];
  jobs?: Job[];
  ingresses?: Ingress[];
  certificates?: TLSCertificate[];
}

export interface Concern extends State {
  subject: string;
  href: string;
  detail: string;
}

/** Concerns of one kind and tone. */
export interface ConcernGroup extends Pick<State, "tone"> {
  /** A plural, like "services". */
  kind: string;
  concerns: Concern[];
}

/** Returns the worst first, and among equals causes before their effects. */
export function concernsOf(snapshot: Snapshot, nowMs: number): ConcernGroup[] {
  const { checks = [], nodes = [], services = [], jobs = [], ingresses = [], certificates = [] } = snapshot;
  const containers = groupBy(snapshot.containers, (it) => it.serviceId);
  const itemized: Record<string, Concern[]> = {
    nodes: nodes.flatMap(ofNode),
    services: services.flatMap((it) => ofService(it, containers.get(it.id) ?? [], nowMs)),
    findings: ofFindings(snapshot),
    deployments: services.flatMap((it) => ofDeployment(it, nowMs)),
    jobs: jobs.flatMap(ofJob),
    certificates: certificates.flatMap((it) => ofProblems("certificate", it, certificateState(it, nowMs))),
    ingresses: ingresses.flatMap((it) => ofProblems("ingress", it, ingressState(it))),
  };
  // A check sums up what the objects of its kind say one by one.
  const unexplained = checks.filter((it) => !it.ok && !itemized[it.name]?.length).map(ofCheck);
  const groups = Object.entries({ checks: unexplained, ...itemized }).flatMap(([kind, all]) =>
    [...groupBy(all, (it) => it.tone)].map(([tone, concerns]) => ({ kind, tone, concerns })),
  );
  return worstFirst(groups, (it) => it);
}

const CHECK_PATHS: Record<string, string> = {
  services: "/services",
  ingresses: "/ingresses",
  certificates: "/ingresses",
};

function ofCheck(check: ClusterCheck): Concern {
  return {
    ...checkState(check),
    subject: check.name,
    href: CHECK_PATHS[check.name] ?? "/nodes",
    detail: check.message,
  };
}

function ofNode(node: Node): Concern[] {
  const about = { subject: nodeName(node), href: nodePath(node.id) };
  if (node.status === NodeStatus.DOWN) return [{ ...about, ...nodeState(node), detail: node.statusMessage }];
  const conditions = node.conditions.map((it) => ({ ...about, ...conditionState(it), detail: it.message }));
  if (node.status !== NodeStatus.READY || node.statusMessage === "") return conditions;
  return [{ ...about, label: "unsteady", tone: "warn", detail: node.statusMessage }, ...conditions];
}

function aboutService(service: Service): Pick<Concern, "subject" | "href"> {
  return { subject: qualified(service.stack, nameOf(service)), href: servicePath(service.stack, nameOf(service)) };
}

function ofService(service: Service, containers: Container[], nowMs: number): Concern[] {
  const about = aboutService(service);
  if (lacksReplicas(service)) {
    const detail = [`${replicaCount(service)} ready`, obstacle(service, containers)].filter(Boolean).join("; ");
    return [{ ...about, ...serviceState(service), detail }];
  }
  if (withoutReplaced(containers).some((it) => isStuck(it, service, nowMs))) {
    const detail = `old containers still serve; ${obstacle(service, containers)}`;
    return [{ ...about, label: "rollout stuck", tone: "warn", detail }];
  }
  // Between two crashes, a service has all its replicas.
  const restarted = containers.find((it) => isUnstable(it, nowMs));
  if (restarted) {
    const detail = `${containerName(restarted)} restarted after ${count(restarted.failures, "failure")}`;
    return [{ ...about, label: "not stable yet", tone: "warn", detail }];
  }
  if (!service.status?.mixedImages) return [];
  return [{ ...about, label: "different images", tone: "warn", detail: "runs different images under one name" }];
}

function isStuck({ status, revision }: Container, { deployment }: Service, nowMs: number): boolean {
  if (!status?.changedAt) return false;
  if (status.state === ContainerState.PENDING) return nowMs / 1000 - seconds(status.changedAt) > STUCK_AFTER_SECONDS;
  return status.state >= ContainerState.FAILED && revision === deployment?.toRevision && !deployment.endedAt;
}

function isUnstable(container: Container, nowMs: number): boolean {
  if (container.failures === 0 || hasEnded(container)) return false;
  const since = container.status?.readiness?.since ?? container.status?.startedAt;
  return !since || nowMs / 1000 - seconds(since) < STABLE_AFTER_SECONDS;
}

/** Says why the container that is doing worst does not serve. */
function obstacle(service: Service, containers: Container[]): string {
  const wanted = withoutReplaced(containers).filter((it) => it.desiredState === ContainerState.RUNNING);
  const [worst] = worstFirst(
    wanted.filter((it) => containerState(it).tone !== "ok"),
    containerState,
  );
  if (!worst || worst.silentNode) {
    const down = service.silentNodes.find((it) => it.down);
    return down ? `${down.hostname} is down` : service.unmetDependency;
  }
  // A replacement that is only starting says less than the failure before it.
  const isRetry = worst.failures > 0 && containerState(worst).tone === "busy";
  const failed = isRetry && newestFirst(containers).find((it) => it.slot === worst.slot && hasEnded(it));
  return `${containerName(worst)}: ${containerMessage(failed || worst) || containerState(worst).label}`;
}

function ofDeployment(service: Service, nowMs: number): Concern[] {
  const { deployment } = service;
  const state = deployment && deploymentState(deployment, nowMs);
  if (!state || (state.tone === "busy" && !isWaiting(deployment))) return [];
  const { message, verdict } = deployment;
  const detail = !verdict || message.includes(verdict.message) ? message : `${message}; ${verdict.message}`;
  return [{ ...aboutService(service), ...state, detail }];
}

function ofFindings({ findings = [], services, jobs }: Snapshot): Concern[] {
  // Measurements outlast a deleted service, and include the workloads of other engines. Neither has a page.
  const known = services && new Set([...services, ...(jobs ?? [])].map((it) => qualified(it.stack, nameOf(it))));
  return findings.flatMap(({ stack, name, findings }): Concern[] => {
    const subject = qualified(stack, name);
    const ongoing = findings.filter((it) => !it.overFor);
    const [worst, ...others] = ongoing;
    if (!worst || known?.has(subject) === false) return [];
    const label = word(FindingKind, worst.kind).replace(/\b(cpu|dns|oom)\b/, (it) => it.toUpperCase());
    const detail = worst.message + (others.length > 0 ? `; and ${count(others.length, "more finding")}` : "");
    const failsMostRequests = ongoing.some((it) => it.kind === FindingKind.REQUEST_FAILURES && it.share > 0.5);
    return [
      { subject, href: workloadPath(jobs, stack, name), label, tone: failsMostRequests ? "bad" : "warn", detail },
    ];
  });
}

function ofJob(job: Job): Concern[] {
  // A run in progress has not made up for a failure yet.
  const run = job.runs.findLast((it) => it.state >= JobRunState.SUCCEEDED);
  if (run?.state !== JobRunState.FAILED) return [];
  const [subject, href] = [qualified(job.stack, nameOf(job)), `${jobPath(job.stack, nameOf(job))}&run=${run.number}`];
  return [{ subject, href, label: "job failed", tone: "warn", detail: `run ${run.number}: ${run.message}` }];
}

function ofProblems(noun: string, object: Ingress | TLSCertificate, { label, tone }: State): Concern[] {
  if (object.problems.length === 0) return [];
  const subject = qualified(object.stack, nameOf(object));
  const href = `/ingresses?filter=${encodeURIComponent(subject)}`;
  return [{ subject, href, label: `${noun} ${label}`, tone, detail: object.problems.join("; ") }];
}

// The steps and events of a container's life. Times are in seconds.

import { ContainerState, type Container } from "#proto/container";
import type { Event } from "#proto/event";
import { seconds } from "../../format";
import { containerMessage, hasEnded } from "../../status";
import { createdAt } from "./replicas";

/** A step is slow if it exceeds the typical time by both this factor and this difference, as in `warren why`. */
const SLOW = { factor: 2, difference: 0.1 };
/** Number of containers from which typical times are taken. */
const SAMPLE = 50;

/** The steps in order. Those of one stage begin together. */
const STAGES = [
  [["pull image", "pullNanos"]],
  [["unpack image", "unpackNanos"]],
  [["volumes", "volumesNanos"]],
  [["network", "networkNanos"]],
  [["create", "createNanos"]],
  [["start process", "startNanos"]],
  [
    ["listen", "readyNanos"],
    ["become healthy", "healthyNanos"],
  ],
  [["stop", "stopNanos"]],
] as const;

type Field = (typeof STAGES)[number][number][1];

export interface Step {
  name: string;
  /** The time of the stages before it. Waits between them, and the time in service, are left out. */
  offset: number;
  took: number;
  source: "kernel" | "agent";
  /** The median of the other containers. */
  typical: number | undefined;
  slow: boolean;
}

export interface Milestone {
  name: string;
  /** Since the container was created. */
  after: number;
  message: string;
}

function measured({ status }: Container, field: Field): number {
  return Number(status?.kernel?.[field] || status?.runtime?.[field] || 0) / 1e9;
}

export function steps(container: Container, all: readonly Container[]): Step[] {
  const others = all.filter(({ id, nodeId }) => id !== container.id && nodeId !== "").slice(0, SAMPLE);
  const done: Step[] = [];
  for (const stage of STAGES) {
    const offset = extent(done);
    for (const [name, field] of stage) {
      const took = measured(container, field);
      if (took === 0) continue;
      const times = others.map((other) => measured(other, field)).filter((time) => time > 0);
      const typical = times.sort((a, b) => a - b)[Math.floor(times.length / 2)];
      const slow = typical !== undefined && took > typical * SLOW.factor && took > typical + SLOW.difference;
      done.push({ name, offset, took, source: container.status?.kernel?.[field] ? "kernel" : "agent", typical, slow });
    }
  }
  return done;
}

/** Returns where the last step ends. */
export function extent(steps: readonly Step[]): number {
  return Math.max(0, ...steps.map(({ offset, took }) => offset + took));
}

/** Lists what has happened to a container. Its record stands in for the events that a new leader does not have. */
export function milestones(container: Container, events: readonly Event[]): Milestone[] {
  const found: Milestone[] = [];
  const add = (name: string, at: number, message = "") =>
    found.push({ name, after: Math.max(0, at - createdAt(container)), message });
  const addIfMissing = (name: string, at: number, message?: string) => {
    if (!found.some((known) => known.name === name)) add(name, at, message);
  };

  add("created", createdAt(container), `revision ${container.revision}`);
  for (const { objectId, type, at, message } of events) {
    if (objectId !== container.id || at === undefined || type === "container.created") continue;
    add(type.replace("container.", "").replaceAll("_", " "), seconds(at), message);
  }
  const { startedAt, finishedAt, changedAt, state, health } = container.status ?? {};
  if (startedAt) {
    addIfMissing("started", seconds(startedAt));
    const healthy = measured(container, "healthyNanos");
    const ready = Math.max(measured(container, "readyNanos"), healthy);
    if (health ? healthy > 0 : ready > 0) addIfMissing("ready", seconds(startedAt) + ready);
  }
  const endedAt = finishedAt ?? changedAt;
  if (endedAt && hasEnded(container)) {
    const at = seconds(endedAt);
    if (state === ContainerState.FAILED) addIfMissing("failed", at, containerMessage(container));
    else if (state === ContainerState.REJECTED) addIfMissing("rejected", at, containerMessage(container));
    else addIfMissing(state === ContainerState.COMPLETE ? "completed" : "stopped", at);
  }
  return found.sort((a, b) => a.after - b.after);
}

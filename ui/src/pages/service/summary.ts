// What the record of a service says about it and its latest deployment.

import { DeploymentPhase, DeploymentStrategy, type Deployment } from "#proto/deployment";
import { ScalingPhase } from "#proto/scaling";
import type { Service } from "#proto/service";
import { count } from "../../format";

/** The default of `UpdateConfig.canary_steps`. */
const CANARY_STEPS = [10, 50];

/** Returns the name by which commands find a service. */
export function reference({ stack, spec }: Service): string {
  return [stack, spec?.name].filter(Boolean).join("/");
}

export function whyNoContainers(service: Service): string {
  if (service.scaling?.phase === ScalingPhase.ASLEEP) return "It is asleep: a connection wakes it.";
  if (service.unmetDependency) return `It ${service.unmetDependency}.`;
  if (service.spec?.job) return "No run is in progress.";
  if (service.spec?.mode.case === "global") return "No node meets its constraints, or those that do are drained.";
  return service.status?.desired ? "Its containers are being created." : "It is scaled to 0 replicas.";
}

/** Returns what no single container tells. */
export function remarks(service: Service): string[] {
  const { desired = 0, ready = 0, updated = 0, mixedImages } = service.status ?? {};
  const found = [];
  if (service.unmetDependency || desired === 0) found.push(whyNoContainers(service));
  const isDeploying = service.deployment && !service.deployment.endedAt;
  if (updated < ready && !isDeploying) {
    found.push(
      `An earlier revision than ${service.revision} still runs in ${ready - updated} of ${count(desired, "replica")}.`,
    );
  }
  if (service.scaling?.remark) found.push(`Autoscaling: ${service.scaling.remark}.`);
  if (mixedImages) found.push("Its containers run different images under one name.");
  return found;
}

export function mayPromote({ phase, paused }: Deployment): boolean {
  const { WATCHING, AWAITING_PROMOTION, SWITCHED } = DeploymentPhase;
  return !paused && [WATCHING, AWAITING_PROMOTION, SWITCHED].includes(phase);
}

/** Returns the stages of an active deployment, and the index of the one that it is in. */
export function stages(service: Service): { titles: string[]; current: number } {
  const { strategy, phase, step = 1, steps = 0 } = service.deployment ?? {};
  const at = (titles: string[], early: number) => ({
    titles,
    current: phase === DeploymentPhase.ROLLING ? titles.length - 1 : early,
  });
  const watch = phase === DeploymentPhase.WAITING || phase === DeploymentPhase.STARTING ? 0 : 1;
  switch (strategy) {
    case DeploymentStrategy.CANARY: {
      const configured = service.spec?.updateConfig?.canarySteps;
      const weights = configured?.length ? configured : CANARY_STEPS;
      // A deployment keeps its steps when those of the spec are edited.
      const titles =
        weights.length === steps
          ? weights.map((weight) => `Canary at ${weight} %`)
          : Array.from({ length: steps }, (_, i) => `Canary step ${i + 1}`);
      return at([...titles, "Replace the rest"], Math.max(step - 1, 0));
    }
    case DeploymentStrategy.BLUE_GREEN:
      return at(
        ["Start the new set", "Watch it", "Switch all traffic", "Stop the old set"],
        phase === DeploymentPhase.SWITCHED ? 2 : watch,
      );
    default:
      return at(["Start the first", "Watch it", "Replace the rest"], watch);
  }
}

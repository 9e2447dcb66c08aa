// Services and jobs, to which containers and volumes refer alike.

import { ContainerState, type Container } from "#proto/container";
import type { Job } from "#proto/job";
import { seconds } from "../format";
import { groupBy } from "../group";
import { nameOf } from "../names";
import { jobPath, servicePath } from "../paths";
import { hasEnded } from "../status";

/** Returns the address of the job with this name, or else of the service and its `tab`. */
export function workloadPath(jobs: readonly Job[] | undefined, stack: string, name: string, tab?: string): string {
  const isJob = jobs?.some((job) => job.stack === stack && nameOf(job) === name);
  return isJob ? jobPath(stack, name) : servicePath(stack, name, tab);
}

function newestFirst(containers: readonly Container[]): Container[] {
  const created = ({ createdAt }: Container) => (createdAt ? seconds(createdAt) : 0);
  return containers.toSorted((a, b) => created(b) - created(a));
}

/** Leaves out the ended containers that have been replaced, or whose slot is gone. */
export function withoutReplaced(containers: readonly Container[]): Container[] {
  // A global service has a slot on each node.
  const slots = groupBy(containers, (it) => `${it.serviceId} ${it.slot || it.nodeId}`);
  const newest = new Set([...slots.values()].map((slot) => newestFirst(slot)[0]));
  return containers.filter((it) => !hasEnded(it) || (newest.has(it) && it.desiredState === ContainerState.RUNNING));
}

// The changes that the page can make to a service.

import type { CallOptions, Client } from "@connectrpc/connect";

import { VerdictOutcome } from "#proto/deployment";
import { DeploymentAction, type Deployments, type ServiceRevision } from "#proto/rollout";
import type { Service } from "#proto/service";
import { mayPromote, stages } from "./summary";

export type Action =
  /** `replicas` is as typed. */
  | { kind: "scale"; replicas: string }
  | { kind: "restart" }
  | { kind: "promote" }
  /** Without `to`, the manager chooses the revision. */
  | { kind: "rollback"; to?: ServiceRevision };

/** Asks the user to confirm an action. Roles that may not act have no such function. */
export type Propose = (action: Action) => void;

/** Whether an action would no longer do what it meant when the user saw the service. */
export function isStale(action: Action, seen: Service, now: Service): boolean {
  const isRevised = seen.revision !== now.revision;
  switch (action.kind) {
    case "promote":
      return (
        isRevised || !now.deployment || !mayPromote(now.deployment) || stages(seen).current !== stages(now).current
      );
    case "rollback":
      return isRevised && action.to === undefined;
    default:
      return false;
  }
}

/** Says why a revision should not run again: it was found worse, or was undone. `revisions` are oldest first. */
export function whyNotToRestore(target: ServiceRevision, revisions: readonly ServiceRevision[]): string | undefined {
  const verdict = target.deployment?.verdict;
  if (verdict?.outcome === VerdictOutcome.WORSE)
    return `Revision ${target.number} did worse than the one before it: ${verdict.message}.`;
  const next = revisions.find(({ number }) => number > target.number);
  return next?.deployment?.restoresRevision ? `Revision ${target.number} was rolled back.` : undefined;
}

/**
 * Returns the revision that a rollback offers: the manager's choice. It has none if only undone revisions differ from the
 * current one. The last of those is offered then, so that the dialog says what is wrong with it.
 */
export function offeredRevision(revisions: readonly ServiceRevision[], chosen: bigint): ServiceRevision | undefined {
  const ofManager = revisions.find(({ number }) => number === chosen);
  const undone = revisions.slice(0, -1).filter((revision) => whyNotToRestore(revision, revisions) !== undefined);
  return ofManager ?? undone.at(-1);
}

/** Performs an action, and returns the manager's warnings. */
export async function perform(
  client: Client<typeof Deployments>,
  action: Action,
  target: { service: string; requestId: string },
  options: CallOptions,
): Promise<string[]> {
  switch (action.kind) {
    case "scale":
      return (await client.scaleService({ ...target, replicas: Number(action.replicas) }, options)).warnings;
    case "restart":
      await client.restartService(target, options);
      return [];
    case "promote": {
      const response = await client.steerDeployment({ ...target, action: DeploymentAction.PROMOTE }, options);
      return response.unconfirmedNodes.map((node) => `node ${node} may still divide the traffic as before`);
    }
    case "rollback":
      return (await client.rollbackService({ ...target, revision: action.to?.number }, options)).warnings;
  }
}

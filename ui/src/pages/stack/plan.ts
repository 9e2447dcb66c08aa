// Plans and revisions of stacks, in the words of the CLI.

import { ObjectKind, PlanAction, type Plan, type PlannedObject, type StackRevision } from "#proto/stack";
import { word } from "../../format";

const OUTCOMES: Partial<Record<PlanAction, string>> = {
  [PlanAction.CREATE]: "created",
  [PlanAction.DELETE]: "removed",
  [PlanAction.KEEP]: "kept",
};

/** Like "service web". */
export function objectName({ kind, name }: PlannedObject): string {
  return `${word(ObjectKind, kind)} ${name}`;
}

export function outcome({ action }: PlannedObject): string {
  return OUTCOMES[action] ?? "updated";
}

export function sourceOf({ drift, restoresRevision }: StackRevision): string {
  if (drift) return "changes outside of apply";
  return restoresRevision === 0n ? "apply" : `rollback to ${restoresRevision}`;
}

/** Returns the objects worth showing. Removals come first, so that a shortened list has them. */
export function affected(objects: PlannedObject[]): PlannedObject[] {
  const isRemoved = ({ action }: PlannedObject) => action === PlanAction.DELETE;
  return objects
    .filter(({ action }) => action !== PlanAction.UNCHANGED && action !== PlanAction.ABSENT)
    .sort((a, b) => Number(isRemoved(b)) - Number(isRemoved(a)));
}

/** Returns a rollback's risks, and what it cannot restore. */
export function rollbackWarnings(plan: Plan | undefined): string[] {
  return (plan?.objects ?? []).flatMap((object) =>
    object.action === PlanAction.ABSENT
      ? [`${objectName(object)} was removed with its data, and is not restored`]
      : object.warnings,
  );
}

// What a revision has done to a stack's objects, or what a rollback would do.

import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { PlannedObject } from "#proto/stack";
import { Changes } from "../../components/revisions";
import { count } from "../../format";
import { affected, objectName, outcome } from "./plan";

/** Number of objects that are shown at first. One apply may have a thousand. */
const SHOWN = 12;

interface PlannedObjectsProps {
  objects: PlannedObject[];
  isDryRun?: boolean;
  /** Shown if no object is affected. */
  empty: string;
}

export function PlannedObjects({ objects, isDryRun, empty }: PlannedObjectsProps): VNode {
  const [limit, setLimit] = useState(SHOWN);
  const all = affected(objects);
  if (all.length === 0) return <p class="muted">{empty}</p>;
  return (
    <>
      {all.slice(0, limit).map((object) => (
        <div key={objectName(object)} class="lines">
          <p>
            <strong>{objectName(object)}</strong> {isDryRun && "will be "}
            {outcome(object)}
            {object.effects.length > 0 && <span class="muted">: {object.effects.join("; ")}</span>}
          </p>
          {object.changes.length > 0 && <Changes changes={object.changes} />}
        </div>
      ))}
      {all.length > limit && (
        <div>
          <button type="button" class="small" onClick={() => setLimit(Infinity)}>
            Show all {count(all.length, "object")}
          </button>
        </div>
      )}
    </>
  );
}

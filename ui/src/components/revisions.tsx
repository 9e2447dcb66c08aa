// The parts of a service's or stack's history.

import type { Timestamp } from "@bufbuild/protobuf/wkt";
import type { ComponentChildren, VNode } from "preact";

import type { Actor } from "#proto/event";
import type { FieldChange } from "#proto/stack";
import { Concealed } from "./concealed";
import { Ago } from "./time";
import "./revisions.css";

interface Revision {
  number: bigint;
  createdAt?: Timestamp;
  actor?: Actor;
}

interface RevisionListProps<T> {
  /** Oldest first, as the API has them. */
  revisions: T[];
  /** Shown beside the number. */
  summary: (revision: T) => ComponentChildren;
  /** Whether a rollback to it would change nothing. */
  isCurrent?: (revision: T) => boolean;
  /** Not set for roles that may not roll back. */
  onRollBack?: (revision: T) => void;
  children: (revision: T) => ComponentChildren;
}

export function RevisionList<T extends Revision>(props: RevisionListProps<T>): VNode {
  const { revisions, summary, isCurrent, onRollBack, children } = props;
  return (
    <ol class="card revisions" aria-label="Revisions">
      {revisions.toReversed().map((revision) => (
        <li key={String(revision.number)}>
          <div class="row">
            <h2>Revision {String(revision.number)}</h2>
            {isCurrent?.(revision) && <span class="badge busy">current</span>}
            {summary(revision)}
            <span class="muted">
              {revision.createdAt && <Ago at={revision.createdAt} />} {revision.actor?.id && `by ${revision.actor.id}`}
            </span>
            {onRollBack && !isCurrent?.(revision) && (
              <button class="end small" onClick={() => onRollBack(revision)}>
                Roll back to revision {String(revision.number)}
              </button>
            )}
          </div>
          {children(revision)}
        </li>
      ))}
    </ol>
  );
}

export function Changes({ changes }: { changes: FieldChange[] }): VNode {
  return (
    <dl class="changes mono">
      {changes
        .filter(({ redundant }) => !redundant)
        .map((change, i) => (
          <Change key={i} change={change} />
        ))}
    </dl>
  );
}

function Change({ change: { field, displayName, before, after, confidential } }: { change: FieldChange }): VNode {
  // The API has this mode as an empty message.
  const shown = (value: string) => (field === "spec.global" ? "global" : value || '""');
  const name = (displayName || field).replace(/^spec\./, "");
  const values = (
    <>
      {before !== undefined && <del class="bad">− {shown(before)}</del>}
      {after !== undefined && <ins class="ok">+ {shown(after)}</ins>}
    </>
  );
  const isVariable = field.startsWith("spec.container.env[") && !confidential;
  return (
    <div>
      <dt>{name}</dt>
      <dd>
        {confidential && <span class="muted">changed (values hidden)</span>}
        {isVariable ? <Concealed name={name}>{values}</Concealed> : values}
      </dd>
    </div>
  );
}

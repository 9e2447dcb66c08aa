// The dialog that shows the plan of a stack's rollback, like `warren stack rollback --dry-run`, and performs it.

import type { CallOptions } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { StackRevision } from "#proto/stack";
import { api } from "../../api";
import { Confirmation, type DialogHandlers } from "../../components/confirmation";
import { Loaded, Notice } from "../../components/states";
import { useQuery } from "../../live";
import { rollbackWarnings } from "./plan";
import { PlannedObjects } from "./planned-objects";

interface RollbackProps extends DialogHandlers {
  stack: string;
  /** Without it, the manager chooses the revision. */
  to?: bigint;
  /** Oldest first. */
  revisions: readonly StackRevision[];
}

export function RollbackConfirmation({ stack, to, revisions, ...handlers }: RollbackProps): VNode {
  const latest = revisions.at(-1)?.number;
  const [seen] = useState(latest);
  const preview = useQuery(api.stacks.rollbackStack, { stack, revision: to, dryRun: true });

  const target = preview.data?.revision;
  // The changes outside of apply that a rollback has found are a revision before it.
  const next = revisions.find(({ number, drift }) => target !== undefined && number > target && !drift);
  const wasUndone = next !== undefined && next.restoresRevision !== 0n && next.restoresRevision !== target;

  async function rollBack(requestId: string, options: CallOptions) {
    const { plan } = await api.stacks.rollbackStack({ stack, revision: preview.data?.revision, requestId }, options);
    return rollbackWarnings(plan);
  }

  return (
    <Confirmation
      {...handlers}
      verb="Roll back"
      subject={stack}
      isReady={preview.data !== undefined}
      outdated={seen === latest ? undefined : "stack"}
      caution={wasUndone ? `Revision ${String(target)} was rolled back.` : undefined}
      perform={rollBack}
    >
      <Loaded query={preview}>
        {({ revision, plan }) => (
          <>
            <p class="muted">
              It returns to revision {String(revision)}, with that revision's image digests, secrets and configs.
              Volumes keep their present data.
            </p>
            {rollbackWarnings(plan).map((warning) => (
              <Notice tone="warn">{warning}</Notice>
            ))}
            <PlannedObjects objects={plan?.objects ?? []} isDryRun empty="No object will change." />
          </>
        )}
      </Loaded>
    </Confirmation>
  );
}

// The tab that lists a stack's revisions, each with what it changed.

import type { VNode } from "preact";

import type { StackRevision } from "#proto/stack";
import { api } from "../../api";
import { useMayDeploy } from "../../caller";
import { useProposal } from "../../components/proposal";
import { RevisionList } from "../../components/revisions";
import { Empty, Loaded } from "../../components/states";
import { useQuery } from "../../live";
import { sourceOf } from "./plan";
import { PlannedObjects } from "./planned-objects";
import { RollbackConfirmation } from "./rollback";

export function HistoryTab({ stack }: { stack: string }): VNode {
  const query = useQuery(api.stacks.listStackRevisions, { stack });
  return <Loaded query={query}>{({ revisions }) => <History stack={stack} revisions={revisions} />}</Loaded>;
}

function History({ stack, revisions }: { stack: string; revisions: StackRevision[] }): VNode {
  const mayDeploy = useMayDeploy(stack);
  const { proposed, propose, handlers, warnings } = useProposal<{ to?: bigint }>();
  if (revisions.length === 0) return <Empty title="No revisions">Each apply that changes the stack adds one.</Empty>;
  return (
    <>
      {warnings}
      <div class="row">
        <p class="muted">Changes outside of apply, such as scaling, appear here with the next apply or rollback.</p>
        {mayDeploy && revisions.length > 1 && (
          <button class="end" onClick={() => propose({})}>
            Roll back
          </button>
        )}
      </div>
      {/* None counts as current: a rollback to the latest undoes the changes outside of apply. */}
      <RevisionList
        revisions={revisions}
        summary={(revision) => <span class="badge">{sourceOf(revision)}</span>}
        onRollBack={mayDeploy ? ({ number }) => propose({ to: number }) : undefined}
      >
        {(revision) => (
          <PlannedObjects
            objects={revision.changes}
            empty={revision === revisions[0] ? "Earlier revisions are not kept." : "No object has changed."}
          />
        )}
      </RevisionList>
      {proposed && <RollbackConfirmation stack={stack} to={proposed.to} revisions={revisions} {...handlers} />}
    </>
  );
}

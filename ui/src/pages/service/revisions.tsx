// The tab that lists a service's revisions, each with what it changed.

import type { VNode } from "preact";

import type { ServiceRevision } from "#proto/rollout";
import type { Service } from "#proto/service";
import { api } from "../../api";
import { Changes, RevisionList } from "../../components/revisions";
import { Loaded } from "../../components/states";
import { useQuery } from "../../live";
import type { Propose } from "./actions";
import { DeploymentStatus } from "./deployment";

export function RevisionsTab({ service, propose }: { service: Service; propose?: Propose }): VNode {
  const query = useQuery(api.deployments.listServiceRevisions, { service: service.id });
  return (
    <Loaded query={query}>
      {({ revisions }) => (
        <RevisionList
          revisions={revisions}
          summary={({ spec }) => <code class="muted">{spec?.container?.image}</code>}
          isCurrent={({ current }) => current}
          onRollBack={propose && ((to) => propose({ kind: "rollback", to }))}
        >
          {(revision) => <Details revision={revision} isOldest={revision === revisions[0]} />}
        </RevisionList>
      )}
    </Loaded>
  );
}

function Details({ revision, isOldest }: { revision: ServiceRevision; isOldest: boolean }): VNode {
  const { number, changes, deployment } = revision;
  const origin = number === 1n ? "The service was created." : "Earlier revisions are not kept.";
  const verdict = deployment?.verdict?.message ?? "";
  return (
    <>
      {deployment && (
        <div class="row">
          <DeploymentStatus deployment={deployment} />
          {!deployment.message.includes(verdict) && <span class="muted">{verdict}</span>}
        </div>
      )}
      {changes.length > 0 ? (
        <Changes changes={changes} />
      ) : (
        <p class="muted">{isOldest ? origin : "The spec is unchanged."}</p>
      )}
    </>
  );
}

// The tab that lists a service's revisions, each with what it changed.

import type { VNode } from "preact";

import type { ServiceRevision } from "#proto/rollout";
import type { Service } from "#proto/service";
import type { FieldChange } from "#proto/stack";
import { api } from "../../api";
import { Loaded } from "../../components/states";
import { Ago } from "../../components/time";
import { useQuery } from "../../live";
import type { Propose } from "./actions";
import { DeploymentStatus } from "./deployment";
import "./revisions.css";

export function RevisionsTab({ service, propose }: { service: Service; propose?: Propose }): VNode {
  const query = useQuery(api.deployments.listServiceRevisions, { service: service.id });
  return (
    <Loaded query={query}>
      {({ revisions }) => (
        <ol class="card revisions" aria-label="Revisions">
          {revisions.toReversed().map((revision) => (
            <Revision
              key={String(revision.number)}
              revision={revision}
              isOldest={revision === revisions[0]}
              propose={propose}
            />
          ))}
        </ol>
      )}
    </Loaded>
  );
}

function Revision({
  revision,
  isOldest,
  propose,
}: {
  revision: ServiceRevision;
  isOldest: boolean;
  propose?: Propose;
}): VNode {
  const { number, current, createdAt, actor, spec, changes, deployment } = revision;
  const origin = number === 1n ? "The service was created." : "Earlier revisions are not kept.";
  const verdict = deployment?.verdict?.message ?? "";
  return (
    <li>
      <div class="row">
        <h2>Revision {String(number)}</h2>
        {current && <span class="badge busy">current</span>}
        <code class="muted">{spec?.container?.image}</code>
        <span class="muted">
          {createdAt && <Ago at={createdAt} />} {actor?.id && `by ${actor.id}`}
        </span>
        {propose && !current && (
          <button class="end small" onClick={() => propose({ kind: "rollback", to: revision })}>
            Roll back to revision {String(number)}
          </button>
        )}
      </div>
      {deployment && (
        <div class="row">
          <DeploymentStatus deployment={deployment} />
          {!deployment.message.includes(verdict) && <span class="muted">{verdict}</span>}
        </div>
      )}
      {changes.length > 0 ? (
        <dl class="changes mono">
          {changes.map((change, i) => (
            <Change key={i} change={change} />
          ))}
        </dl>
      ) : (
        <p class="muted">{isOldest ? origin : "The spec is unchanged."}</p>
      )}
    </li>
  );
}

function Change({ change: { field, before, after, confidential } }: { change: FieldChange }): VNode {
  return (
    <div>
      <dt>{field.replace(/^spec\./, "")}</dt>
      <dd>
        {confidential && <span class="muted">changed (values not shown)</span>}
        {before !== undefined && <del class="bad">− {before || '""'}</del>}
        {after !== undefined && <ins class="ok">+ {after || '""'}</ins>}
      </dd>
    </div>
  );
}

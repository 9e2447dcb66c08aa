// What the dialog says and asks about an action on a service.

import type { VNode } from "preact";
import { useState } from "preact/hooks";

import { VerdictOutcome } from "#proto/deployment";
import type { Service } from "#proto/service";
import { api } from "../../api";
import { Confirmation, type DialogHandlers } from "../../components/confirmation";
import { Loaded } from "../../components/states";
import { count } from "../../format";
import { useQuery, type Query } from "../../live";
import { nameOf } from "../../names";
import { isStale, offeredRevision, perform, whyNotToRestore, type Action } from "./actions";
import { Judgement } from "./deployment";
import { stages } from "./summary";

const VERBS = { scale: "Scale", restart: "Restart", promote: "Promote", rollback: "Roll back" };
const MAX_REPLICAS = 100_000;

interface ServiceConfirmationProps extends DialogHandlers {
  service: Service;
  proposed: Action;
}

/** An action, and the harm that it is likely to do. */
interface Prepared {
  action: Action;
  caution?: string;
}

/** Completes a rollback with the revision that the manager would choose, so that the user confirms that one. */
function usePrepared(action: Action, service: Service): Query<Prepared> {
  const request = action.kind === "rollback" ? { service: service.id } : undefined;
  const { data, error } = useQuery(api.deployments.listServiceRevisions, request);
  if (action.kind === "promote" && service.deployment?.verdict?.outcome === VerdictOutcome.WORSE) {
    return { data: { action, caution: "The new containers do worse than the old ones." } };
  }
  if (action.kind === "scale" && Number(action.replicas) > Math.max(1, service.status?.desired ?? 0)) {
    return { data: { action, caution: service.scaleWarning || undefined } };
  }
  if (action.kind !== "rollback") return { data: { action } };
  if (!data) return { error };
  const to = action.to ?? offeredRevision(data.revisions, data.rollbackRevision);
  return { data: { action: { kind: "rollback", to }, caution: to && whyNotToRestore(to, data.revisions) } };
}

export function ServiceConfirmation({ service, proposed, ...handlers }: ServiceConfirmationProps): VNode {
  const [seen] = useState(service);
  const [entered, setEntered] = useState(proposed);
  const completed = usePrepared(entered, service);
  const action = completed.data?.action ?? entered;
  return (
    <Confirmation
      {...handlers}
      verb={VERBS[action.kind]}
      subject={nameOf(service)}
      input={action.kind === "scale" ? action.replicas : undefined}
      isReady={completed.data !== undefined}
      outdated={isStale(entered, seen, service) ? "deployment" : undefined}
      caution={completed.data?.caution}
      perform={(requestId, options) => perform(api.deployments, action, { service: service.id, requestId }, options)}
    >
      {action.kind === "scale" && (
        <label>
          Replicas
          <input
            type="number"
            required
            min={0}
            max={MAX_REPLICAS}
            defaultValue={proposed.kind === "scale" ? proposed.replicas : undefined}
            onFocus={(event) => event.currentTarget.select()}
            onInput={(event) => setEntered({ kind: "scale", replicas: event.currentTarget.value })}
          />
        </label>
      )}
      <Loaded query={completed}>
        {() => <p class="muted">{consequence(action, action.kind === "scale" ? service : seen)}</p>}
      </Loaded>
      {action.kind === "promote" && <Judgement verdict={service.deployment?.verdict} />}
    </Confirmation>
  );
}

function consequence(action: Action, service: Service): string {
  switch (action.kind) {
    case "scale": {
      const stops = parseFloat(action.replicas) === 0 ? " With 0, all its containers are stopped." : "";
      const then = stops ? " No connection wakes it." : " Autoscaling goes on from the new number.";
      return `It has ${count(service.status?.desired ?? 0, "replica")} now.${stops}${service.scaling ? then : ""}`;
    }
    case "restart":
      return "Its containers are replaced by its update strategy. The image's tag is resolved again, so they may run a newer image.";
    case "promote": {
      const { titles, current } = stages(service);
      return `Revision ${service.revision} goes on to its next step: ${titles[current + 1]?.toLowerCase() ?? "finish"}.`;
    }
    case "rollback": {
      const target = action.to
        ? `revision ${action.to.number} (${action.to.spec?.container?.image ?? "unknown image"})`
        : `the last revision that was in service and differs from revision ${service.revision}`;
      return `It returns to ${target}, with that revision's image digest, secrets and configs.`;
    }
  }
}

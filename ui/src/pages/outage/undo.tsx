// The button that undoes the change before an outage. Those who may not press it get the command.

import type { VNode } from "preact";

import type { PrecedingChange, ServiceUndo } from "#proto/findings";
import { Availability } from "#proto/node";
import { api } from "../../api";
import { useIsAdmin, useMayDeploy } from "../../caller";
import { undoCommand } from "../../components/cause";
import { useProposal } from "../../components/proposal";
import { useQuery } from "../../live";
import { idOf, resolve } from "../../names";
import { stackName } from "../../paths";
import { ActivateConfirmation } from "../node/availability";
import type { Action } from "../service/actions";
import { ServiceConfirmation } from "../service/confirmation";

/** `culprit` is the qualified name of the outage's. */
export function Undo({ change, culprit }: { change: PrecedingChange; culprit: string }): VNode {
  const { serviceUndo, node, undo } = change;
  const mayDeploy = useMayDeploy(serviceUndo?.stack ?? "");
  const isAdmin = useIsAdmin();
  // To stop a service mends no outage, so that gets no button.
  if (serviceUndo && serviceUndo.replicas !== 0 && mayDeploy)
    return <OfService undo={serviceUndo} isCulprit={idOf(resolve(serviceUndo.stack, serviceUndo.name)) === culprit} />;
  if (node && undo && isAdmin) return <OfDrain hostname={node} />;
  return <>{undoCommand(change)}</>;
}

function OfService({ undo, isCulprit }: { undo: ServiceUndo; isCulprit: boolean }): VNode {
  const { stack, name, replicas, revision } = undo;
  const service = useQuery(api.services.getService, { service: `${stackName(stack)}/${name}` }).data?.service;
  const { proposed, propose, handlers, warnings } = useProposal<Action>();
  const action: Action = replicas === undefined ? { kind: "rollback" } : { kind: "scale", replicas: String(replicas) };
  // The outage lasts for some seconds after it was undone, and a second rollback would bring it back.
  const isUndone = replicas === undefined ? service?.revision !== revision : service?.status?.desired === replicas;
  return (
    <>
      {service && !isUndone && (
        <button class={isCulprit ? "primary" : undefined} onClick={() => propose(action)}>
          Undo: {replicas === undefined ? `roll ${name} back` : `scale ${name} to ${replicas}`}
        </button>
      )}
      {service && !isUndone && !isCulprit && (
        <span class="muted">{name} is not the culprit, so this may not help.</span>
      )}
      {service && isUndone && <span class="muted">It has been changed since.</span>}
      {warnings}
      {service && proposed && <ServiceConfirmation service={service} proposed={proposed} {...handlers} />}
    </>
  );
}

function OfDrain({ hostname }: { hostname: string }): VNode {
  const node = useQuery(api.nodes.getNode, { node: hostname }).data?.node;
  const { proposed, propose, handlers, warnings } = useProposal<"activate">();
  return (
    <>
      {node?.availability === Availability.DRAINED && (
        <button class="primary" onClick={() => propose("activate")}>
          Undo: activate {hostname}
        </button>
      )}
      {warnings}
      {node && proposed && <ActivateConfirmation node={node} {...handlers} />}
    </>
  );
}

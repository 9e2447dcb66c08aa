// The button that undoes the change before an outage. Those who may not press it get the command.

import type { VNode } from "preact";

import type { PrecedingChange, ServiceUndo } from "#proto/findings";
import { Availability } from "#proto/node";
import { api } from "../../api";
import { useIsAdmin, useMayDeploy } from "../../caller";
import { undoCommand } from "../../components/cause";
import { useProposal } from "../../components/proposal";
import { useQuery } from "../../live";
import { stackName } from "../../paths";
import { ActivateConfirmation } from "../node/availability";
import type { Action } from "../service/actions";
import { ServiceConfirmation } from "../service/confirmation";

export function Undo({ change }: { change: PrecedingChange }): VNode {
  const { serviceUndo, node, undo } = change;
  const mayDeploy = useMayDeploy(serviceUndo?.stack ?? "");
  const isAdmin = useIsAdmin();
  // To stop a service mends no outage, so that gets no button.
  if (serviceUndo && serviceUndo.replicas !== 0 && mayDeploy) return <OfService undo={serviceUndo} />;
  if (node && undo && isAdmin) return <OfDrain hostname={node} />;
  return <>{undoCommand(change)}</>;
}

function OfService({ undo: { stack, name, replicas, revision } }: { undo: ServiceUndo }): VNode {
  const service = useQuery(api.services.getService, { service: `${stackName(stack)}/${name}` }).data?.service;
  const { proposed, propose, handlers, warnings } = useProposal<Action>();
  const action: Action = replicas === undefined ? { kind: "rollback" } : { kind: "scale", replicas: String(replicas) };
  // The outage lasts for some seconds after it was undone, and a second rollback would bring it back.
  const isUndone = replicas === undefined ? service?.revision !== revision : service?.status?.desired === replicas;
  return (
    <>
      {service && !isUndone && (
        <button class="primary" onClick={() => propose(action)}>
          Undo: {replicas === undefined ? `roll ${name} back` : `scale ${name} to ${replicas}`}
        </button>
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

// Drains a node and makes it active again, like `warren node drain` and `uncordon`.

import type { CallOptions } from "@connectrpc/connect";
import type { VNode } from "preact";

import { Availability, type Node } from "#proto/node";
import { api } from "../../api";
import { Confirmation, type DialogHandlers } from "../../components/confirmation";
import { Loaded, Notice } from "../../components/states";
import { useQuery } from "../../live";
import { containerName, nodeName, qualified } from "../../names";

export type NodeAction = "drain" | "activate";

interface NodeDialogProps extends DialogHandlers {
  node: Node;
}

export function AvailabilityButtons({ node, propose }: { node: Node; propose: (action: NodeAction) => void }): VNode {
  return (
    <>
      {node.availability > Availability.ACTIVE && <button onClick={() => propose("activate")}>Activate</button>}
      {node.availability !== Availability.DRAINED && <button onClick={() => propose("drain")}>Drain</button>}
    </>
  );
}

export function DrainConfirmation({ node, ...handlers }: NodeDialogProps): VNode {
  const preview = useQuery(drainWarnings, node.id);
  return (
    <Confirmation
      {...handlers}
      verb="Drain"
      subject={nodeName(node)}
      isReady={preview.data !== undefined}
      caution={
        preview.data?.length ? "The containers that cannot move are down until the node is active again." : undefined
      }
      perform={(_, options) => setAvailability(node, Availability.DRAINED, options)}
    >
      <p class="muted">
        It receives no new containers, and those that it has move to other nodes, one per service at a time. Running
        jobs finish here. The node is “draining” until it is empty.
      </p>
      <Loaded query={preview}>{(warnings) => warnings.map((warning) => <Notice tone="warn">{warning}</Notice>)}</Loaded>
    </Confirmation>
  );
}

export function ActivateConfirmation({ node, ...handlers }: NodeDialogProps): VNode {
  return (
    <Confirmation
      {...handlers}
      verb="Activate"
      subject={nodeName(node)}
      perform={(_, options) => setAvailability(node, Availability.ACTIVE, options)}
    >
      <p class="muted">It receives new containers again. Those that have moved to other nodes stay there.</p>
    </Confirmation>
  );
}

async function drainWarnings(node: string, options: CallOptions): Promise<string[]> {
  const { containers } = await api.containers.listUnmovableContainers({ node }, options);
  return containers.map((container) => {
    const name = qualified(container.stack, containerName(container));
    return `The drain stops ${name}, which cannot move: ${container.reason}`;
  });
}

async function setAvailability(node: Node, availability: Availability, options: CallOptions): Promise<string[]> {
  await api.nodes.updateNode({ node: node.id, availability }, options);
  return [];
}

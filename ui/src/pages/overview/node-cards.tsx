// Nodes side by side, each with its use and its containers.

import type { VNode } from "preact";

import type { Container } from "#proto/container";
import type { NodeUsage } from "#proto/history";
import type { Job } from "#proto/job";
import type { Node } from "#proto/node";
import { Empty, Status } from "../../components/states";
import { count } from "../../format";
import { groupBy } from "../../group";
import { containerName, nodeName, qualified } from "../../names";
import { nodePath, stackName } from "../../paths";
import { useOutages } from "../../problems";
import { conditionState, hasEnded, nodeState, worstFirst } from "../../status";
import { StateLabel } from "../lists";
import { CpuMeter, MemoryMeter } from "../node/meter";
import { withoutReplaced, workloadPath } from "../workloads";

/** Beyond these numbers, those that are doing worst are shown. */
const [MAX_NODES, MAX_CONTAINERS] = [12, 16];

interface NodeCardsProps {
  nodes: Node[];
  usage: NodeUsage[] | undefined;
  containers: Container[] | undefined;
  jobs: Job[] | undefined;
}

export function NodeCards({ nodes, usage, containers = [], jobs }: NodeCardsProps): VNode {
  if (nodes.length === 0) {
    return (
      <div class="card">
        <Empty title="No nodes" command="warren cluster token create --role worker" />
      </div>
    );
  }
  const current = withoutReplaced(containers).filter((it) => !hasEnded(it) || it.nextTryAt);
  const byNode = groupBy(current, (it) => it.nodeId);
  return (
    <>
      <div class="node-cards">
        {worstFirst(nodes, nodeState)
          .slice(0, MAX_NODES)
          .map((node) => (
            <NodeCard
              key={node.id}
              node={node}
              usage={usage?.find((it) => it.nodeId === node.id)}
              containers={byNode.get(node.id) ?? []}
              jobs={jobs}
            />
          ))}
      </div>
      {nodes.length > MAX_NODES && <a href="/nodes">All {count(nodes.length, "node")}</a>}
    </>
  );
}

interface NodeCardProps {
  node: Node;
  usage: NodeUsage | undefined;
  containers: Container[];
  jobs: Job[] | undefined;
}

function NodeCard({ node, usage, containers, jobs }: NodeCardProps): VNode {
  const outages = useOutages();
  const stateOf = (it: Container) => outages.stateOfContainer(it);

  function chip(container: Container) {
    const { id, stack, serviceName } = container;
    const { label, tone } = stateOf(container);
    const title = `${qualified(stack, containerName(container))}: ${label}`;
    return (
      <a key={id} href={workloadPath(jobs, stack, serviceName, "containers")} title={title} aria-label={title}>
        <Status tone={tone}>
          {containerName(container)} {(tone === "bad" || tone === "warn") && <span class="toned">{label}</span>}
        </Status>
      </a>
    );
  }

  const shown = worstFirst(containers, stateOf).slice(0, MAX_CONTAINERS);
  const byStack = groupBy(shown, ({ stack }) => stackName(stack));
  return (
    <article class="card node-card">
      <div class="row">
        <h3>
          <a href={nodePath(node.id)}>{nodeName(node)}</a>
        </h3>
        <span class="muted small">{count(node.containers, "container")}</span>
        <span class="end small">
          <StateLabel {...nodeState(node)} />
        </span>
      </div>
      <CpuMeter label="CPU" node={node} used={usage?.cpuCores} />
      <MemoryMeter label="Memory" node={node} used={usage?.memoryBytes} />
      <div class="node-chips">
        {node.conditions.map((condition) => (
          <span key={condition.type} class={`badge ${conditionState(condition).tone}`} title={condition.message}>
            {condition.type}
          </span>
        ))}
      </div>
      {[...byStack].map(([stack, members]) => (
        <div key={stack} class="node-chips small">
          <span class="muted">{stack}</span>
          {members.map(chip)}
        </div>
      ))}
      <div class="node-chips small">
        {containers.length > MAX_CONTAINERS && (
          <a href={nodePath(node.id)}>{count(containers.length - MAX_CONTAINERS)} more</a>
        )}
      </div>
    </article>
  );
}

// One node: what it is, what it uses, and what it runs.

import { Code } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { Container } from "#proto/container";
import { NodeStatus, type Node } from "#proto/node";
import type { DiskSpace, StreamStatsResponse } from "#proto/stats";
import { api, list } from "../api";
import { useIsAdmin } from "../caller";
import { useHistory } from "../charts/history";
import { Charts, CpuPanel, MemoryPanel } from "../charts/panels";
import { WindowPicker } from "../charts/window";
import { useFilter } from "../components/filter";
import { Card, Facts, Page } from "../components/layout";
import { useProposal } from "../components/proposal";
import { Empty, Loaded, Notice } from "../components/states";
import { Table, type Column } from "../components/table";
import { Ago } from "../components/time";
import { bytes, duration, percent, UNKNOWN } from "../format";
import { useQuery, useStream } from "../live";
import { containerName, nodeName, shortId } from "../names";
import { stackName } from "../paths";
import { useOutages } from "../problems";
import { conditionState, containerMessage, nodeState } from "../status";
import {
  ALL_STACKS,
  figureColumn,
  Filtered,
  idOf,
  nameColumn,
  pairs,
  POLL_MS,
  STACK_COLUMN,
  stateColumn,
  StateLabel,
  timeColumn,
} from "./lists";
import { ActivateConfirmation, AvailabilityButtons, DrainConfirmation, type NodeAction } from "./node/availability";
import { CpuMeter, DiskMeter, MemoryMeter } from "./node/meter";
import { usageBetween } from "./node/rates";
import type { Usage } from "./usage";
import { withoutReplaced, workloadPath } from "./workloads";

const TRAIL = [{ title: "Nodes", href: "/nodes" }];

export function NodePage({ id }: { id: string }): VNode {
  const query = useQuery(api.nodes.getNode, { node: id }, POLL_MS);
  const node = query.data?.node;
  const { proposed, propose, handlers, warnings } = useProposal<NodeAction>();
  const mayAct = useIsAdmin() && node?.status !== NodeStatus.PENDING;
  return (
    <Page
      title={node ? nodeName(node) : "Node"}
      trail={TRAIL}
      summary={node && <StateLabel {...nodeState(node)} />}
      actions={node && mayAct && <AvailabilityButtons node={node} propose={propose} />}
    >
      {warnings}
      {node && proposed === "drain" && <DrainConfirmation node={node} {...handlers} />}
      {node && proposed === "activate" && <ActivateConfirmation node={node} {...handlers} />}
      {query.error?.code === Code.NotFound ? (
        <Empty title="There is no such node" command="warren node ls" />
      ) : (
        <Loaded query={query}>
          {() =>
            node &&
            (node.status === NodeStatus.PENDING ? (
              <Empty title="The agent of this node has never connected" command="systemctl start warren-agent" />
            ) : (
              <NodeContent node={node} />
            ))
          }
        </Loaded>
      )}
    </Page>
  );
}

/** Returns what the node and its containers use, by their ids, and its disk space; nothing while it does not report. */
function useStats({ id, status }: Node): { usage: Map<string, Usage>; disk?: DiskSpace } {
  const [[before, now], setReports] = useState<(StreamStatsResponse | undefined)[]>([]);
  const error = useStream(
    (options) => api.stats.streamStats({ node: id, ...ALL_STACKS }, options),
    (report) => setReports(([, last]) => [last, report]),
    [id, status],
  );
  const current = error || status === NodeStatus.DOWN ? undefined : now;
  return { usage: usageBetween(before, current), disk: current?.node?.disk };
}

function NodeContent({ node }: { node: Node }): VNode {
  const { usage, disk } = useStats(node);
  return (
    <>
      {node.statusMessage && node.conditions.length === 0 && (
        <Notice tone={nodeState(node).tone}>{node.statusMessage}</Notice>
      )}
      {node.conditions.map((condition) => (
        <Notice key={condition.type} tone={conditionState(condition).tone}>
          <strong>{condition.type}</strong>: {condition.message}
          {condition.blocksScheduling && "; the node receives no new containers"}
        </Notice>
      ))}
      <div class="grid">
        <Details node={node} />
        <Card title="Resources" hint="of the whole machine">
          <div class="meters">
            <CpuMeter label="CPU in use" node={node} used={usage.get(node.id)?.cpuCores} />
            <CpuMeter label="CPU reserved" node={node} used={Number(node.reserved?.cpuMillis ?? 0) / 1000} />
            <MemoryMeter label="Memory in use" node={node} used={usage.get(node.id)?.memoryBytes} />
            <MemoryMeter label="Memory reserved" node={node} used={Number(node.reserved?.memoryBytes ?? 0)} />
            <DiskMeter label="Disk in use" disk={disk} />
          </div>
        </Card>
      </div>
      <NodeCharts id={node.id} />
      <NodeContainers id={node.id} usage={usage} />
    </>
  );
}

function Details({ node }: { node: Node }): VNode {
  const { address, kernel, architecture, agentVersion, probes } = node.description ?? {};
  const timings = probes && (probes.message ? `runtime (${probes.message})` : "kernel");
  const labels = pairs(node.labels).map((label) => [<span class="badge">{label}</span>, " "]);
  return (
    <Card title="Details">
      <Facts
        facts={[
          ["ID", <span title={node.id}>{shortId(node.id)}</span>],
          ["Address", address || UNKNOWN],
          ["Subnets", node.subnets.join(", ") || UNKNOWN],
          ["Kernel", kernel || UNKNOWN],
          ["Architecture", architecture || UNKNOWN],
          ["Agent", agentVersion || UNKNOWN],
          ["Timings from", timings ?? UNKNOWN],
          ["Joined", <Ago at={node.createdAt} />],
          ["Labels", labels.length > 0 ? labels : UNKNOWN],
        ]}
      />
    </Card>
  );
}

function NodeCharts({ id }: { id: string }): VNode {
  const history = useHistory({ node: id });
  return (
    <>
      <div class="row">
        <h2>History</h2>
        <div class="end">
          <WindowPicker />
        </div>
      </div>
      <Charts history={history}>
        <CpuPanel history={history} />
        <MemoryPanel history={history} />
      </Charts>
    </>
  );
}

function NodeContainers({ id, usage }: { id: string; usage: Map<string, Usage> }): VNode {
  const { data, error } = useQuery(list.containers, { node: id, ...ALL_STACKS });
  const jobs = useQuery(list.jobs, ALL_STACKS);
  const filter = useFilter("Filter containers");
  const outages = useOutages();
  const stateOf = (it: Container) => outages.stateOfContainer(it);
  const columns: Column<Container>[] = [
    nameColumn<Container>(containerName, (it) => workloadPath(jobs.data, it.stack, it.serviceName, "containers")),
    STACK_COLUMN,
    stateColumn(stateOf, (it) => [containerMessage(it)]),
    figureColumn("CPU", (it) => usage.get(it.id)?.cpuCores, percent),
    figureColumn("Memory", (it) => usage.get(it.id)?.memoryBytes, bytes),
    figureColumn("Start time", (it) => Number(it.status?.kernel?.startNanos ?? 0) / 1e9 || undefined, duration),
    timeColumn("Since", (it) => it.status?.changedAt),
  ];
  return (
    <Card title="Containers" actions={filter.input} flush>
      <Filtered
        query={{ data: data && withoutReplaced(data), error }}
        filter={filter}
        texts={(it) => [containerName(it), stackName(it.stack), stateOf(it).label]}
        empty={<Empty title="No containers" command="warren compose up" />}
      >
        {(rows) => <Table label="Containers" columns={columns} rows={rows} rowKey={idOf} />}
      </Filtered>
    </Card>
  );
}

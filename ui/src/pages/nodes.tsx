// Nodes and managers.

import type { VNode } from "preact";

import type { GetClusterInfoResponse, Manager } from "#proto/cluster";
import type { Node } from "#proto/node";
import { api, list } from "../api";
import { useFilter } from "../components/filter";
import { Card, Page } from "../components/layout";
import { Empty, Loaded, Notice, Status } from "../components/states";
import { Table, type Column } from "../components/table";
import { ago, count, seconds, UNKNOWN } from "../format";
import { useQuery } from "../live";
import { nodeName } from "../names";
import { nodePath } from "../paths";
import { checkState, nodeState } from "../status";
import { ALL_STACKS, figureColumn, Filtered, idOf, nameColumn, pairs, POLL_MS, sizeOf, stateColumn } from "./lists";
import { diskColumn, useDiskUse } from "./node/disks";
import { CpuMeter, MemoryMeter } from "./node/meter";

function conditions(node: Node): string[] {
  return node.conditions.map((it) => it.type);
}

function texts(node: Node): string[] {
  const address = node.description?.address ?? "";
  return [nodeName(node), address, nodeState(node).label, ...conditions(node), ...pairs(node.labels)];
}

export function NodesPage(): VNode {
  const nodes = useQuery(list.nodes, {}, POLL_MS);
  const usage = useQuery(api.history.listServiceUsage, ALL_STACKS, POLL_MS);
  const filter = useFilter("Filter nodes");
  const byId = new Map(usage.data?.nodes.map((it) => [it.nodeId, it]));
  const diskUseOf = useDiskUse();
  const disk = diskColumn<Node>("Disk", (node) => diskUseOf(node)?.disk);
  const columns: Column<Node>[] = [
    nameColumn(nodeName, (it) => nodePath(it.id)),
    stateColumn(nodeState, conditions),
    { title: "Address", cell: (it) => <code>{it.description?.address || UNKNOWN}</code>, minor: true },
    { title: "Agent", cell: (it) => it.description?.agentVersion || UNKNOWN, minor: true },
    {
      title: "CPU",
      cell: (it) => <CpuMeter node={it} used={byId.get(it.id)?.cpuCores} />,
      sort: (it) => byId.get(it.id)?.cpuCores ?? -1,
      minor: true,
    },
    {
      title: "Memory",
      cell: (it) => <MemoryMeter node={it} used={byId.get(it.id)?.memoryBytes} />,
      sort: (it) => byId.get(it.id)?.memoryBytes ?? -1,
      minor: true,
    },
    disk,
    { ...figureColumn<Node>("Containers", (it) => it.containers, count), minor: false },
  ];
  const empty = <Empty title="No nodes" command="warren cluster token create --role worker" />;
  return (
    <Page title="Nodes" summary={sizeOf(nodes)} actions={filter.input}>
      <div class="card">
        <Filtered query={nodes} filter={filter} texts={texts} empty={empty}>
          {(rows) => <Table label="Nodes" columns={columns} rows={rows} rowKey={idOf} />}
        </Filtered>
      </div>
      <Managers />
    </Page>
  );
}

function Managers(): VNode {
  // Any manager answers this, so the table is there even without a quorum.
  const info = useQuery(api.cluster.getClusterInfo, {}, POLL_MS);
  const health = useQuery(api.cluster.getClusterHealth, {}, POLL_MS);
  const check = health.error ? undefined : health.data?.checks.find((it) => it.name === "managers");
  return (
    <Card title="Managers" hint={check && <Status tone={checkState(check).tone}>{check.message}</Status>} flush>
      {info.data?.leaderId === 0n && <Notice tone="warn">The managers have no leader.</Notice>}
      <Loaded query={info}>{(data) => <ManagerTable info={data} />}</Loaded>
    </Card>
  );
}

function lastContact({ leader, silentFor }: Manager): string {
  if (leader) return UNKNOWN;
  return silentFor ? ago(seconds(silentFor)) : "never";
}

function ManagerTable({ info }: { info: GetClusterInfoResponse }): VNode {
  function role(manager: Manager) {
    if (manager.leader) return <span class="badge busy">leader</span>;
    if (info.awaited.includes(manager)) return "pending";
    return manager.voter ? "voter" : "learner";
  }

  const columns: Column<Manager>[] = [
    nameColumn((it) => it.hostname),
    { title: "Role", cell: role },
    { title: "ID", cell: (it) => String(it.id) },
    { title: "Address", cell: (it) => <code>{it.address || UNKNOWN}</code>, minor: true },
  ];
  // Only the leader has these values.
  if (info.leaderId === info.managerId) {
    columns.push(
      { title: "Last contact", cell: lastContact, numeric: true },
      figureColumn("Lag", (it) => it.silentFor && Number(it.lag), count),
    );
  }
  const rows = [...info.managers, ...info.awaited];
  return <Table label="Managers" columns={columns} rows={rows} rowKey={(it) => String(it.id)} />;
}

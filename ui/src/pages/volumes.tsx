import type { VNode } from "preact";

import { NodeStatus } from "#proto/node";
import type { Volume } from "#proto/volume";
import { list } from "../api";
import { useFilter } from "../components/filter";
import { Page } from "../components/layout";
import { Empty } from "../components/states";
import { Table, type Column } from "../components/table";
import { bytes, UNKNOWN } from "../format";
import { useQuery } from "../live";
import { nodeName, shortId } from "../names";
import { nodePath, stackName } from "../paths";
import { ALL_STACKS, Filtered, idOf, nameColumn, pairs, sizeOf, STACK_COLUMN, timeColumn } from "./lists";
import { diskColumn, useDiskUse } from "./node/disks";
import { workloadPath } from "./workloads";

function typeOf({ driverOptions, exclusive }: Volume): string {
  return (driverOptions.type ?? "directory") + (exclusive ? ", exclusive" : "");
}

export function VolumesPage(): VNode {
  const volumes = useQuery(list.volumes, ALL_STACKS);
  const jobs = useQuery(list.jobs, ALL_STACKS);
  const nodes = new Map(useQuery(list.nodes, {}).data?.map((it) => [it.id, it]));
  const filter = useFilter("Filter volumes");
  const diskUseOf = useDiskUse({ measureVolumes: true });
  const bytesOf = ({ id, nodeId }: Volume) => diskUseOf(nodes.get(nodeId))?.volumeBytes[id];
  // A volume with a type has its data elsewhere than in the agent's data directory.
  const disk = diskColumn<Volume>("Node's disk", ({ driverOptions, nodeId }) =>
    driverOptions.type ? undefined : diskUseOf(nodes.get(nodeId))?.disk,
  );

  function hostname({ nodeId }: Volume) {
    const node = nodes.get(nodeId);
    return node ? nodeName(node) : shortId(nodeId);
  }

  const place = (volume: Volume) => (
    <>
      <a href={nodePath(volume.nodeId)}>{hostname(volume)}</a>{" "}
      {nodes.get(volume.nodeId)?.status === NodeStatus.DOWN && <span class="badge bad">down</span>}
    </>
  );
  const users = ({ stack, usedBy }: Volume) => (
    <div class="row">
      {usedBy.length === 0 && <span class="muted">unused</span>}
      {usedBy.map((name) => (
        <a key={name} href={workloadPath(jobs.data, stack, name)}>
          {name}
        </a>
      ))}
    </div>
  );
  const columns: Column<Volume>[] = [
    nameColumn((it) => it.name),
    STACK_COLUMN,
    { title: "Type", cell: typeOf, sort: typeOf, minor: true },
    { title: "Size", cell: (it) => bytes(bytesOf(it)), sort: (it) => Number(bytesOf(it) ?? -1), numeric: true },
    { title: "Node", cell: (it) => (it.nodeId ? place(it) : UNKNOWN), sort: hostname },
    disk,
    { title: "Used by", cell: users, sort: (it) => it.usedBy.join() },
    timeColumn("Created", (it) => it.createdAt),
  ];
  const texts = (it: Volume) => [it.name, stackName(it.stack), hostname(it), ...it.usedBy, ...pairs(it.labels)];
  const empty = <Empty title="No volumes" command="warren volume create data" />;
  return (
    <Page title="Volumes" summary={sizeOf(volumes)} actions={filter.input}>
      <div class="card">
        <Filtered query={volumes} filter={filter} texts={texts} empty={empty}>
          {(rows) => <Table label="Volumes" columns={columns} rows={rows} rowKey={idOf} />}
        </Filtered>
      </div>
    </Page>
  );
}

// The disk space of all nodes and their volumes, for tables.

import { useState } from "preact/hooks";

import { NodeStatus, type Node } from "#proto/node";
import type { DiskSpace, NodeStats } from "#proto/stats";
import { api } from "../../api";
import type { Column } from "../../components/table";
import { useStream } from "../../live";
import { ALL_STACKS } from "../lists";
import { useBatches } from "../service/batches";
import { DiskMeter, diskShare } from "./meter";

/** Disks fill slowly, and each report also has all containers of its node. The first comes at once. */
const INTERVAL = { seconds: 30n };

type DiskUse = Pick<NodeStats, "disk" | "volumeBytes">;

/** Returns a function that gives a node's latest report, unless the node is down. */
export function useDiskUse({ measureVolumes = false } = {}): (node: Node | undefined) => DiskUse | undefined {
  const [byNode] = useState(() => new Map<string, DiskUse>());
  const [, changed] = useBatches();
  useStream(
    (options) => api.stats.streamStats({ interval: INTERVAL, measureVolumes, ...ALL_STACKS }, options),
    ({ node }) => {
      if (node) byNode.set(node.nodeId, { disk: node.disk, volumeBytes: node.volumeBytes });
      changed();
    },
    [measureVolumes],
  );
  return (node) => (node && node.status !== NodeStatus.DOWN ? byNode.get(node.id) : undefined);
}

/** Returns a column that shows how full each row's disk is. */
export function diskColumn<T>(title: string, diskOf: (row: T) => DiskSpace | undefined): Column<T> {
  return {
    title,
    cell: (row) => <DiskMeter disk={diskOf(row)} />,
    sort: (row) => diskShare(diskOf(row)) ?? -1,
    minor: true,
  };
}

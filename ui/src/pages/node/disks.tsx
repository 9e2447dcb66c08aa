// The disk space of all nodes, for tables.

import { useState } from "preact/hooks";

import { NodeStatus, type Node } from "#proto/node";
import type { DiskSpace } from "#proto/stats";
import { api } from "../../api";
import type { Column } from "../../components/table";
import { useStream } from "../../live";
import { ALL_STACKS } from "../lists";
import { useBatches } from "../service/batches";
import { DiskMeter, diskShare } from "./meter";

/** Disks fill slowly, and each report also has all containers of its node. The first comes at once. */
const INTERVAL = { seconds: 30n };

/** Returns a column that shows how full the disk of each row's node is. */
export function useDiskColumn<T>(title: string, nodeOf: (row: T) => Node | undefined): Column<T> {
  const [byNode] = useState(() => new Map<string, DiskSpace | undefined>());
  const [, changed] = useBatches();
  useStream(
    (options) => api.stats.streamStats({ interval: INTERVAL, ...ALL_STACKS }, options),
    ({ node }) => {
      if (node) byNode.set(node.nodeId, node.disk);
      changed();
    },
    [],
  );

  function diskOf(row: T) {
    const node = nodeOf(row);
    return node && node.status !== NodeStatus.DOWN ? byNode.get(node.id) : undefined;
  }

  return {
    title,
    cell: (row) => <DiskMeter disk={diskOf(row)} />,
    sort: (row) => diskShare(diskOf(row)) ?? -1,
    minor: true,
  };
}

import type { VNode } from "preact";

import { ObjectKind, type Stack } from "#proto/stack";
import { api, list } from "../api";
import { useFilter } from "../components/filter";
import { Page } from "../components/layout";
import { Empty } from "../components/states";
import { Table, type Column } from "../components/table";
import { count, word } from "../format";
import { groupBy } from "../group";
import { useQuery } from "../live";
import { stackName, stackPath } from "../paths";
import { useOutages } from "../problems";
import { replicaCount, replicaState } from "../status";
import { ALL_STACKS, Filtered, nameColumn, POLL_MS, sizeOf, stateColumn, timeColumn } from "./lists";
import { usageColumns } from "./service-table";
import { totalUsage } from "./usage";

function title({ name }: Stack): string {
  return stackName(name);
}

/** Like "7 services, 1 volume". */
function contents({ objects }: Stack): string {
  return [...groupBy(objects, (it) => word(ObjectKind, it.kind))]
    .sort(([, a], [, b]) => b.length - a.length)
    .map(([kind, { length }]) => count(length, kind, kind === "ingress" ? "ingresses" : undefined))
    .join(", ");
}

export function StacksPage(): VNode {
  const stacks = useQuery(list.stacks, {});
  const usage = useQuery(api.history.listServiceUsage, ALL_STACKS, POLL_MS);
  const filter = useFilter("Filter stacks");
  const byStack = groupBy(usage.data?.services, (it) => it.stack);
  const outages = useOutages();
  const stateOf = (stack: Stack) => outages.stateOfStack(stack.name, replicaState(stack));
  const columns: Column<Stack>[] = [
    nameColumn(title, (it) => stackPath(it.name)),
    stateColumn(stateOf),
    { title: "Ready", cell: replicaCount },
    { title: "Objects", cell: (it) => <span class="muted">{contents(it)}</span>, minor: true },
    ...usageColumns<Stack>((it) => totalUsage(byStack.get(title(it)))),
    timeColumn("Updated", (it) => it.updatedAt),
  ];
  const empty = <Empty title="No stacks" command="warren compose up" />;
  return (
    <Page title="Stacks" summary={sizeOf(stacks)} actions={filter.input}>
      <div class="card">
        <Filtered query={stacks} filter={filter} texts={(it) => [title(it), stateOf(it).label]} empty={empty}>
          {(rows) => <Table label="Stacks" columns={columns} rows={rows} rowKey={title} />}
        </Filtered>
      </div>
    </Page>
  );
}

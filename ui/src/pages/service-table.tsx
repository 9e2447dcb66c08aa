// Services with their state, use and rates.

import type { VNode } from "preact";

import type { Service } from "#proto/service";
import { api } from "../api";
import { Table, type Column } from "../components/table";
import { bytes, duration, percent, rate } from "../format";
import { useQuery } from "../live";
import { imageName, nameOf } from "../names";
import { servicePath } from "../paths";
import { replicaCount, serviceState } from "../status";
import { ALL_STACKS, figureColumn, idOf, nameColumn, POLL_MS, STACK_COLUMN, stateColumn } from "./lists";
import type { Usage } from "./usage";

/** The share of failed requests from which it is highlighted. */
const NOTABLE_FAILURES = 0.01;

function failures(share: number): VNode | string {
  return share >= NOTABLE_FAILURES ? <strong class="toned bad">{percent(share)}</strong> : percent(share);
}

export function usageColumns<T>(usageOf: (row: T) => Usage | undefined): Column<T>[] {
  return [
    figureColumn("CPU", (row) => usageOf(row)?.cpuCores, percent),
    figureColumn("Memory", (row) => usageOf(row)?.memoryBytes, bytes),
    figureColumn("Requests", (row) => usageOf(row)?.requestRate, rate),
    figureColumn("Errors", (row) => usageOf(row)?.requestFailureShare, failures),
  ];
}

function image({ spec }: Service): VNode {
  return (
    <code class="list-image truncate muted" title={spec?.container?.image}>
      {imageName(spec?.container?.image)}
    </code>
  );
}

/** `stack` is set if all services are in that one. */
export function ServiceTable({ services, stack }: { services: readonly Service[]; stack?: string }): VNode {
  const usage = useQuery(api.history.listServiceUsage, stack === undefined ? ALL_STACKS : { stack }, POLL_MS);
  const byId = new Map(usage.data?.services.map((it) => [it.serviceId, it]));
  const columns: Column<Service>[] = [
    nameColumn<Service>(nameOf, (it) => servicePath(it.stack, nameOf(it))),
    ...(stack === undefined ? [STACK_COLUMN] : []),
    stateColumn(serviceState),
    { title: "Ready", cell: replicaCount, sort: (it) => it.status?.ready ?? 0 },
    { title: "Image", cell: image, minor: true },
    ...usageColumns<Service>((it) => byId.get(it.id)),
    figureColumn("p99", (it) => byId.get(it.id)?.requestP99, duration),
  ];
  return <Table label="Services" columns={columns} rows={services} rowKey={idOf} />;
}

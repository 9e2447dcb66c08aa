// Services with their state, use and rates.

import type { VNode } from "preact";

import type { Service } from "#proto/service";
import { api } from "../api";
import { Table, type Column } from "../components/table";
import { faultText, severityTone } from "../faults";
import { bytes, duration, percent, rate } from "../format";
import { useQuery } from "../live";
import { imageName, nameOf } from "../names";
import { servicePath } from "../paths";
import { useOutages } from "../problems";
import { replicaCount } from "../status";
import { ALL_STACKS, figureColumn, idOf, nameColumn, POLL_MS, STACK_COLUMN, stateColumn } from "./lists";
import type { Usage } from "./usage";

/** The share of requests that fail now; without such a fault, the share that failed in the last minute. */
function errorsColumn<T>(usageOf: (row: T) => Usage | undefined): Column<T> {
  const shareOf = (row: T) => {
    const usage = usageOf(row);
    return usage?.fault?.failedShare ?? usage?.requestFailureShare;
  };
  const lastMinute = figureColumn("Errors", shareOf, (share) => (
    <>
      {percent(share)} {share > 0 && <span class="muted small">in 1 min</span>}
    </>
  ));
  return {
    ...lastMinute,
    cell: (row) => {
      const fault = usageOf(row)?.fault;
      if (fault?.failedShare === undefined) return lastMinute.cell(row);
      return <strong class={`toned ${severityTone(fault.severity)}`}>{faultText(fault)}</strong>;
    },
  };
}

export function usageColumns<T>(usageOf: (row: T) => Usage | undefined): Column<T>[] {
  return [
    figureColumn("CPU", (row) => usageOf(row)?.cpuCores, percent),
    figureColumn("Memory", (row) => usageOf(row)?.memoryBytes, bytes),
    figureColumn("Requests", (row) => usageOf(row)?.requestRate, rate),
    errorsColumn(usageOf),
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
  const outages = useOutages();
  const stateOf = (service: Service) => outages.stateOfService(service);
  // A phone shows only the first rows.
  const isAffected = (service: Service) => Number(outages.touching(service.stack, nameOf(service)).length > 0);
  const rows = services.toSorted((a, b) => isAffected(b) - isAffected(a));
  const columns: Column<Service>[] = [
    nameColumn<Service>(nameOf, (it) => servicePath(it.stack, nameOf(it))),
    ...(stack === undefined ? [STACK_COLUMN] : []),
    stateColumn(stateOf),
    { title: "Ready", cell: replicaCount, sort: (it) => it.status?.ready ?? 0 },
    { title: "Image", cell: image, minor: true },
    ...usageColumns<Service>((it) => byId.get(it.id)),
    figureColumn("p99", (it) => byId.get(it.id)?.requestP99, duration),
  ];
  return <Table label="Services" columns={columns} rows={rows} rowKey={idOf} />;
}

// The requests that a service gets through the ingress, by the shapes of their paths.

import type { VNode } from "preact";

import type { RouteFigures } from "#proto/findings";
import { Card } from "../../components/layout";
import { Status } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { failedPercent, severityTone } from "../../faults";
import { count, duration, UNKNOWN } from "../../format";

function now({ fault }: RouteFigures): VNode | string {
  if (!fault) return UNKNOWN;
  const { failedShare, severity } = fault;
  const text = failedShare === undefined ? "slow" : `${failedPercent(failedShare)} fail`;
  return <Status tone={severityTone(severity)}>{text}</Status>;
}

function time(title: string, of: (route: RouteFigures) => number | undefined): Column<RouteFigures> {
  return { title, numeric: true, cell: (route) => duration(of(route)), sort: (route) => of(route) ?? 0 };
}

function total(title: string, of: (route: RouteFigures) => bigint): Column<RouteFigures> {
  return { title, numeric: true, cell: (route) => count(of(route)), sort: (route) => Number(of(route)) };
}

const COLUMNS: Column<RouteFigures>[] = [
  { title: "Route", cell: ({ route }) => <code>{route}</code>, sort: ({ route }) => route },
  { title: "Now", numeric: true, cell: now, sort: ({ fault }) => fault?.severity ?? 0 },
  total("Requests", (route) => route.count),
  total("Failed", (route) => route.failures),
  time("Mean", (route) => route.meanSeconds),
  { ...time("Usually", (route) => route.usualSeconds), minor: true },
];

export function Routes({ routes }: { routes: readonly RouteFigures[] }): VNode | null {
  if (routes.length === 0) return null;
  return (
    <Card title="Routes" hint="last minute">
      <Table label="Routes" columns={COLUMNS} rows={routes} rowKey={({ route }) => route} />
    </Card>
  );
}

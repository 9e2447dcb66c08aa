// Which page an address shows.

import type { ComponentType, VNode } from "preact";

import { Page } from "./components/layout";
import { Empty } from "./components/states";
import { BackupsPage } from "./pages/backups";
import { EventsPage } from "./pages/events";
import { IncidentPage, IncidentsPage } from "./pages/incidents";
import { IngressesPage } from "./pages/ingresses";
import { JobsPage } from "./pages/jobs";
import { NodePage } from "./pages/node";
import { NodesPage } from "./pages/nodes";
import { OverviewPage } from "./pages/overview";
import { ServicePage } from "./pages/service";
import { ServicesPage } from "./pages/services";
import { StackPage } from "./pages/stack";
import { StacksPage } from "./pages/stacks";
import { VolumesPage } from "./pages/volumes";
import { segments } from "./paths";

/** The pages whose path has one segment, or none. */
const INDEXES = new Map<string, ComponentType>([
  ["", OverviewPage],
  ["stacks", StacksPage],
  ["services", ServicesPage],
  ["nodes", NodesPage],
  ["ingresses", IngressesPage],
  ["jobs", JobsPage],
  ["volumes", VolumesPage],
  ["backups", BackupsPage],
  ["incidents", IncidentsPage],
  ["events", EventsPage],
]);

function match([first = "", object, kind, name, tab]: string[]): VNode | undefined {
  if (object === undefined) {
    const Index = INDEXES.get(first);
    return Index && <Index />;
  }
  if (first === "incidents" && kind === undefined) return <IncidentPage key={object} id={object} />;
  if (first === "nodes" && kind === undefined) return <NodePage key={object} id={object} />;
  if (first === "stacks" && name === undefined) return <StackPage key={object} stack={object} tab={kind} />;
  if (first === "stacks" && kind === "services" && name !== undefined) {
    return <ServicePage key={`${object}/${name}`} stack={object} name={name} tab={tab} />;
  }
  return undefined;
}

export function route(path: string): VNode {
  const parts = segments(path);
  return (
    (parts && match(parts)) ?? (
      <Page title="Not found">
        <Empty title="There is no page at this address" />
      </Page>
    )
  );
}

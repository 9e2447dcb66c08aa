// Which page an address shows.

import type { ComponentType, VNode } from "preact";

import { Page } from "./components/layout";
import { Empty } from "./components/states";
import { EventsPage } from "./pages/events";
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

/** The entries of the navigation, each with the first segment of its path. */
export const SECTIONS: { segment: string; title: string; Index: ComponentType }[] = [
  { segment: "", title: "Overview", Index: OverviewPage },
  { segment: "stacks", title: "Stacks", Index: StacksPage },
  { segment: "services", title: "Services", Index: ServicesPage },
  { segment: "nodes", title: "Nodes", Index: NodesPage },
  { segment: "ingresses", title: "Ingresses", Index: IngressesPage },
  { segment: "jobs", title: "Jobs", Index: JobsPage },
  { segment: "volumes", title: "Volumes", Index: VolumesPage },
  { segment: "events", title: "Events", Index: EventsPage },
];

function match([first = "", object, kind, name, tab]: string[]): VNode | undefined {
  if (object === undefined) {
    const section = SECTIONS.find(({ segment }) => segment === first);
    return section && <section.Index />;
  }
  if (first === "nodes" && kind === undefined) return <NodePage key={object} id={object} />;
  if (first === "stacks" && kind === undefined) return <StackPage key={object} stack={object} />;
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

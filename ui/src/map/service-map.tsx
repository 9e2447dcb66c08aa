// Which services of a stack talk to which, as the kernel sees it.

import type { VNode } from "preact";

import { api } from "../api";
import { Picker, useChoice, type Choice } from "../charts/choice";
import { useWindow } from "../charts/window";
import { Card } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { count } from "../format";
import { useQuery } from "../live";
import { Diagram, VertexBox } from "./diagram";
import { EdgeTable } from "./edge-table";
import { capped, graphOf, type Members, type ServiceGraph } from "./graph";
import "./map.css";

const VIEWS: Choice = {
  parameter: "view",
  label: "View",
  options: [
    { id: "map", label: "Map" },
    { id: "table", label: "Table" },
  ],
};

export function ServiceMap({ stack, members }: { stack: string; members: Members }): VNode {
  const { seconds, refreshMs } = useWindow();
  const map = useQuery(api.history.getServiceMap, { stack, window: { seconds: BigInt(seconds) } }, refreshMs);
  return (
    <Card
      title="Service map"
      hint="Rate and median time of requests, or of TCP connects where there are none"
      actions={<Picker choice={VIEWS} />}
      flush
    >
      <Loaded query={map}>{(data) => <View graph={graphOf(data, members, stack)} />}</Loaded>
    </Card>
  );
}

function View({ graph }: { graph: ServiceGraph }): VNode {
  if (useChoice(VIEWS).id === "table" && graph.edges.length > 0) return <EdgeTable edges={graph.edges} />;
  const { edges, unconnected } = capped(graph);
  return (
    <div class="map">
      {edges.length < graph.edges.length && (
        <p class="map-cap">
          Showing {edges.length} of {count(graph.edges.length)} connections, worst first. The table has all of them.
        </p>
      )}
      {edges.length > 0 ? (
        <Diagram edges={edges} />
      ) : (
        <Empty title="No connections seen yet">
          They appear when a container opens a TCP connection, or an ingress forwards a request.
        </Empty>
      )}
      {unconnected.length > 0 && (
        <div class="map-shelf">
          {unconnected.length < graph.unconnected.length ? (
            <p class="map-cap">
              Showing {unconnected.length} of {count(graph.unconnected.length)} services without connections, worst
              first.
            </p>
          ) : (
            <p>Without connections</p>
          )}
          {unconnected.map((vertex) => (
            <VertexBox key={vertex.id} vertex={vertex} />
          ))}
        </div>
      )}
    </div>
  );
}

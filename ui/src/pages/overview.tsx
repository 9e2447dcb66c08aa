// The cluster at a glance. Each part shows what has arrived, and waits for no other.

import type { VNode } from "preact";

import { NodeStatus, type Node } from "#proto/node";
import type { Service } from "#proto/service";
import { api, list } from "../api";
import { useHistory } from "../charts/history";
import { Charts, CpuPanel, MemoryPanel, RequestsPanel } from "../charts/panels";
import { WindowPicker } from "../charts/window";
import { Facts, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { faultText, severityTone } from "../faults";
import { bytes, count, percent, rate, UNKNOWN } from "../format";
import { useQuery } from "../live";
import { nameOf } from "../names";
import { useOutages } from "../problems";
import { lacksReplicas } from "../status";
import { ALL_STACKS, POLL_MS } from "./lists";
import { useMarks } from "./marks";
import { Attention } from "./overview/attention";
import { NodeCards } from "./overview/node-cards";
import { sum, totalUsage, type Usage } from "./usage";
import "./overview/overview.css";

/** Containers without a node only explain missing replicas here, and one service may have 100,000 of them. */
const MAX_PENDING = 500;

export function OverviewPage(): VNode {
  const nodes = useQuery(list.nodes, {}, POLL_MS);
  const services = useQuery(list.services, ALL_STACKS);
  const usage = useQuery(api.history.listServiceUsage, ALL_STACKS, POLL_MS);
  const containers = useQuery(list.containers, { maxPending: MAX_PENDING, ...ALL_STACKS });
  const jobs = useQuery(list.jobs, ALL_STACKS);
  return (
    <Page title="Overview">
      <Attention nodes={nodes.data} />
      <KeyFigures nodes={nodes.data} services={services.data} usage={totalUsage(usage.data?.services)} />
      <h2>Nodes</h2>
      <Loaded query={nodes}>
        {(data) => <NodeCards nodes={data} usage={usage.data?.nodes} containers={containers.data} jobs={jobs.data} />}
      </Loaded>
      {services.data?.length === 0 && !jobs.data?.length ? (
        <div class="card">
          <Empty title="No services" command="warren compose up" />
        </div>
      ) : (
        <ClusterCharts />
      )}
    </Page>
  );
}

/** Like "2 of 3", from what each item adds to the two numbers. */
function tally<T>(items: T[] | undefined, part: (item: T) => number | undefined, whole: typeof part = () => 1) {
  if (!items) return UNKNOWN;
  return (
    <>
      {count(sum(items, part) ?? 0)} <small>of {count(sum(items, whole) ?? 0)}</small>
    </>
  );
}

function KeyFigures({ nodes, services, usage }: { nodes?: Node[]; services?: Service[]; usage: Usage }): VNode {
  const outages = useOutages();
  const isWell = (it: Service) => !lacksReplicas(it) && outages.touching(it.stack, nameOf(it)).length === 0;
  const wanted = ({ status }: Service) => status && status.desired - status.completed;
  return (
    <Facts
      large
      facts={[
        ["Nodes ready", tally(nodes, (it) => Number(it.status === NodeStatus.READY))],
        ["Services working", tally(services, (it) => Number(isWell(it)))],
        ["Replicas ready", tally(services, (it) => it.status?.ready, wanted)],
        ["Requests", rate(usage.requestRate)],
        usage.fault
          ? [
              "Errors now, at worst",
              <span class={`toned ${severityTone(usage.fault.severity)}`}>{faultText(usage.fault)}</span>,
            ]
          : ["Errors in 1 min", percent(usage.requestFailureShare)],
        [
          "CPU of containers",
          usage.cpuCores === undefined ? UNKNOWN : [percent(usage.cpuCores), <small> of a core</small>],
        ],
        ["Memory of containers", bytes(usage.memoryBytes)],
      ]}
    />
  );
}

function ClusterCharts(): VNode {
  const history = useHistory({});
  const marks = useMarks();
  return (
    <>
      <div class="row">
        <h2>All services</h2>
        <div class="end">
          <WindowPicker />
        </div>
      </div>
      <Charts history={history} marks={marks}>
        <RequestsPanel history={history} />
        <CpuPanel history={history} />
        <MemoryPanel history={history} />
      </Charts>
    </>
  );
}

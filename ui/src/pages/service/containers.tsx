// The tab that shows each container's timeline.

import type { ComponentChildren, VNode } from "preact";
import { useRef, useState } from "preact/hooks";

import type { Container } from "#proto/container";
import type { Event } from "#proto/event";
import type { Service } from "#proto/service";
import { api, list } from "../../api";
import { Card, Facts } from "../../components/layout";
import { Empty, Loaded, Status } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { Ago } from "../../components/time";
import { count, duration, UNKNOWN } from "../../format";
import { useNow, useQuery, useStream } from "../../live";
import { nodePath, stackName } from "../../paths";
import { containerState } from "../../status";
import { useBatches } from "./batches";
import { listContainers, type Listing } from "./queries";
import { explain, groupReplicas, replicaName } from "./replicas";
import { reference, whyNoContainers } from "./summary";
import { extent, milestones, steps, type Step } from "./waterfall";
import "./containers.css";

const ROWS = 50;
/** Number of the stack's latest events that are kept. */
const EVENTS = 2000;

export function ContainersTab({ service }: { service: Service }): VNode {
  const query = useQuery(listContainers, service.id);
  return (
    <Card title="Containers" hint="how long each took to start and to stop" flush>
      <Loaded query={query}>
        {(listing) =>
          listing.containers.length > 0 ? (
            <Rows service={service} {...listing} />
          ) : (
            <Empty title="No containers" command={remedy(service)}>
              {whyNoContainers(service)}
            </Empty>
          )
        }
      </Loaded>
    </Card>
  );
}

/** Returns the command that gives a service containers, or shows why it gets none. */
function remedy(service: Service): string | undefined {
  if (service.unmetDependency) return undefined;
  if (service.spec?.job) return `warren job start ${reference(service)}`;
  return service.spec?.mode.case === "global" ? "warren node ls" : `warren service scale ${reference(service)} 1`;
}

function useContainerEvents(stack: string): readonly Event[] {
  const events = useRef<Event[]>([]);
  const [, changed] = useBatches();
  useStream(
    (options) => {
      events.current = [];
      return api.events.streamEvents({ stack, eventTypes: ["container."], tail: EVENTS, follow: true }, options);
    },
    ({ event }) => {
      if (event && events.current.push(event) > EVENTS) events.current.shift();
      changed();
    },
    [stack],
  );
  return events.current;
}

function Rows({ service, containers, omitted }: Listing & { service: Service }): VNode {
  const nodes = useQuery(list.nodes, {}).data;
  const events = useContainerEvents(stackName(service.stack));
  const now = useNow(1000) / 1000;
  const [limit, setLimit] = useState(ROWS);
  const rows = groupReplicas(containers)
    .flatMap((replica) => [replica.latest, ...replica.earlier].map((container) => ({ container, replica })))
    .slice(0, limit)
    .map((row) => ({ ...row, timeline: steps(row.container, containers) }));
  const scale = Math.max(...rows.map(({ timeline }) => extent(timeline)));
  return (
    <>
      {rows.map(({ container, replica, timeline }, i) => {
        const isLatest = container === replica.latest;
        const node = nodes?.find(({ id }) => id === container.nodeId)?.description?.hostname;
        return (
          <Row key={container.id} {...{ container, node, timeline, scale, isLatest }} startsOpen={i === 0}>
            <p>
              {replicaName(container)}{" "}
              {isLatest
                ? explain(replica, now, service.spec?.restart)
                : explain({ latest: container, earlier: [] }, now)}
              .
            </p>
            <div class="timeline">
              <Waterfall name={replicaName(container)} timeline={timeline} />
              <Milestones container={container} events={events} />
            </div>
            <Details container={container} node={node} />
          </Row>
        );
      })}
      {containers.length > limit && (
        <div class="table-more row muted">
          {count(limit)} of {count(containers.length)}
          <button onClick={() => setLimit(2 * limit)}>Show more</button>
        </div>
      )}
      {omitted > 0 && <div class="table-more row muted">and {count(omitted)} more pending</div>}
    </>
  );
}

interface RowProps {
  container: Container;
  node: string | undefined;
  timeline: Step[];
  /** The seconds that fill a track, the same in all rows. */
  scale: number;
  isLatest: boolean;
  startsOpen: boolean;
  children: ComponentChildren;
}

function Row({ container, node, timeline, scale, isLatest, startsOpen, children }: RowProps): VNode {
  const [open, setOpen] = useState(startsOpen);
  const { tone, label } = containerState(container);
  return (
    <details class="container-row" open={open} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {isLatest ? (
          <strong>{replicaName(container)}</strong>
        ) : (
          <span class="muted earlier">{replicaName(container)}</span>
        )}
        <Status tone={tone}>{label}</Status>
        <span class="muted truncate minor">{node ?? UNKNOWN}</span>
        <span class="muted minor">revision {String(container.revision)}</span>
        <span class="muted minor">
          <Ago at={container.createdAt} />
        </span>
        <span class="minor">
          <Track timeline={timeline} scale={scale} />
        </span>
        <span class="end">
          {timeline.some(({ slow }) => slow) && <span class="badge warn">slow</span>}{" "}
          {duration(extent(timeline) || undefined)}
        </span>
      </summary>
      {open && <div class="container-body">{children}</div>}
    </details>
  );
}

function Track({ timeline, scale }: { timeline: Step[]; scale: number }): VNode {
  return (
    <span class="step-track">
      {timeline.map(({ name, offset, took, source }) => (
        <span
          key={name}
          class={source}
          title={`${name}: ${duration(took)}`}
          style={{ left: `${(100 * offset) / scale}%`, width: `${(100 * took) / scale}%` }}
        />
      ))}
    </span>
  );
}

function Waterfall({ name, timeline }: { name: string; timeline: Step[] }): VNode {
  const scale = extent(timeline);
  const columns: Column<Step>[] = [
    { title: "Step", cell: (step) => step.name },
    { title: `0 to ${duration(scale)}`, cell: (step) => <Track timeline={[step]} scale={scale} /> },
    {
      title: "Took",
      numeric: true,
      cell: ({ took, slow }) => (
        <>
          {slow && <span class="badge warn">slow</span>} {duration(took)}
        </>
      ),
    },
    {
      title: "Typical",
      numeric: true,
      minor: true,
      cell: ({ typical }) => <span class="muted">{duration(typical)}</span>,
    },
    { title: "Source", cell: ({ source }) => <span class="muted">{source}</span> },
  ];
  return <Table label={`Timeline of ${name}`} columns={columns} rows={timeline} rowKey={(step) => step.name} />;
}

function Milestones({ container, events }: { container: Container; events: readonly Event[] }): VNode {
  return (
    <ol class="milestones" aria-label={`Events of ${replicaName(container)}`}>
      {milestones(container, events).map(({ name, after, message }, i) => (
        <li key={i}>
          <span class="muted">+{duration(after)}</span>
          <span>
            {name} <span class="muted">{message}</span>
          </span>
        </li>
      ))}
    </ol>
  );
}

function Details({ container, node }: { container: Container; node: string | undefined }): VNode {
  const { addresses, exitCode, oomKilled, signalIgnored, restarts, imageDigest } = container.status ?? {};
  const facts: [string, ComponentChildren][] = [
    ["ID", <code title={container.id}>{container.id.slice(0, 12)}</code>],
    ["Node", node && <a href={nodePath(container.nodeId)}>{node}</a>],
    [
      "Addresses",
      addresses?.length &&
        addresses.map((address) => (
          <div key={address} class="mono">
            {address}
          </div>
        )),
    ],
    ["Image digest", imageDigest && <code title={imageDigest}>{imageDigest.slice(0, 19)}</code>],
    ["Exit code", exitCode !== undefined && `${exitCode}${oomKilled ? " (out of memory)" : ""}`],
    ["Stop signal", signalIgnored && "ignored: the process has no handler"],
    ["Restarts by its node", restarts],
  ];
  return <Facts facts={facts.filter(([, value]) => value)} />;
}

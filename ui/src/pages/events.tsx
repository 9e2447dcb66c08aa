import type { VNode } from "preact";
import { useRef, useState } from "preact/hooks";

import type { Event } from "#proto/event";
import { list } from "../api";
import { useFilter, type Filter } from "../components/filter";
import { Page } from "../components/layout";
import { Empty, Notice, Status, type Tone } from "../components/states";
import { Table, type Column } from "../components/table";
import { Ago } from "../components/time";
import { count } from "../format";
import { useQuery } from "../live";
import { nodeName, qualified, shortId } from "../names";
import { jobPath, nodePath, servicePath } from "../paths";
import { useParameter } from "../router";
import { eventKey, KEPT } from "./events/feed";
import { useEvents } from "./events/stream";
import { Filtered } from "./lists";
import "./events/events.css";

/** The leader selects by type, so that the many events of containers do not displace the others. */
const KINDS: Record<string, string[]> = {
  services: ["service.", "deployment."],
  containers: ["container."],
  jobs: ["job."],
  nodes: ["node.", "manager.", "cluster."],
  ingresses: ["ingress.", "certificate."],
  volumes: ["volume."],
  secrets: ["secret.", "config."],
  operators: ["operator.", "token."],
};

function toneOf({ type }: Event): Tone {
  if (/(failed|rejected|\.down)$/.test(type)) return "bad";
  if (/\.(not_ready|condition|rolled_back|paused|retried|restarted)$/.test(type)) return "warn";
  return /\.(ready|succeeded|condition_cleared)$/.test(type) ? "ok" : "idle";
}

function subject({ stack, objectName, objectId }: Event): string {
  return objectName ? qualified(stack, objectName) : shortId(objectId);
}

function pathOf({ type, stack, objectName, objectId }: Event): string | undefined {
  const [kind, change] = type.split(".");
  if (change === "deleted" || change === "removed") return undefined;
  if (kind === "service" || kind === "deployment") return servicePath(stack, objectName);
  if (kind === "job") return jobPath(stack, objectName);
  return kind === "node" ? nodePath(objectId) : undefined;
}

export function EventsPage(): VNode {
  const filter = useFilter("Filter events");
  const [kind, setKind] = useParameter("kind");
  const [paused, setPaused] = useState(false);
  const eventTypes = Object.hasOwn(KINDS, kind) ? KINDS[kind] : undefined;
  const actions = (
    <>
      {filter.input}
      <select aria-label="Kind" value={eventTypes ? kind : ""} onChange={(event) => setKind(event.currentTarget.value)}>
        <option value="">All kinds</option>
        {Object.keys(KINDS).map((it) => (
          <option key={it}>{it}</option>
        ))}
      </select>
      <button onClick={() => setPaused(!paused)}>{paused ? "Follow" : "Pause"}</button>
    </>
  );
  return (
    <Page title="Events" actions={actions}>
      <EventTable key={kind} eventTypes={eventTypes} filter={filter} paused={paused} />
      <p class="muted small">
        Up to {count(KEPT)} of the latest events. Those of containers and nodes are saved for a day.
      </p>
    </Page>
  );
}

function EventTable({ eventTypes, filter, paused }: { eventTypes?: string[]; filter: Filter; paused: boolean }): VNode {
  const events = useEvents(eventTypes);
  const shown = useRef(events);
  if (!paused || !shown.current.data) shown.current = events;
  const hostnames = new Map(useQuery(list.nodes, {}).data?.map((it) => [it.id, nodeName(it)]));

  function author({ actor }: Event): string {
    if (!actor) return "";
    if (actor.role === "") return "a new member";
    if (actor.role !== "worker" && actor.role !== "manager") return actor.id;
    return hostnames.get(actor.id) ?? `${actor.role} ${shortId(actor.id)}`;
  }

  const columns: Column<Event>[] = [
    { title: "Time", cell: (it) => <Ago at={it.at} /> },
    { title: "Type", cell: (it) => <Status tone={toneOf(it)}>{it.type}</Status> },
    { title: "Object", cell: (it) => (pathOf(it) ? <a href={pathOf(it)}>{subject(it)}</a> : subject(it)) },
    { title: "Message", cell: (it) => it.message },
    { title: "By", cell: (it) => <span title={it.actor?.address}>{author(it)}</span>, minor: true },
  ];
  const texts = (it: Event) => [it.type, subject(it), it.message, author(it)];
  const empty = <Empty title="No events" command="warren compose up" />;
  return (
    <>
      {events.data && events.error && <Notice tone="warn">Reconnecting: {events.error.rawMessage}</Notice>}
      <div class="card events">
        <Filtered query={shown.current} filter={filter} texts={texts} empty={empty}>
          {(rows) => <Table label="Events" columns={columns} rows={rows.toReversed()} rowKey={eventKey} />}
        </Filtered>
      </div>
    </>
  );
}

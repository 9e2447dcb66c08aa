// The list of incidents, and the page of one.

import { Code } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";

import type { PrecedingChange } from "#proto/findings";
import type { Incident } from "#proto/incident";
import { api } from "../api";
import { Charts, LatencyPanel, RequestsPanel } from "../charts/panels";
import { Cause, CauseDetails } from "../components/cause";
import { Card, Facts, Page } from "../components/layout";
import { Empty, Loaded, Status } from "../components/states";
import { Table, type Column } from "../components/table";
import { Ago } from "../components/time";
import { count, duration, seconds, UNKNOWN } from "../format";
import { useQuery } from "../live";
import { qualified, shortId } from "../names";
import { incidentPath, servicePath, stackName } from "../paths";
import { useOutages } from "../problems";
import { useParameter } from "../router";
import { historyOf } from "./incidents/history";
import { figureColumn, idOf, POLL_MS } from "./lists";
import { useMarks } from "./marks";
import { Undo } from "./outage/undo";

function lasted({ startedAt, endedAt }: Incident): VNode | string {
  if (!endedAt) return <Status tone="bad">ongoing</Status>;
  return duration(startedAt && seconds(endedAt) - seconds(startedAt));
}

function serviceLinks({ stack, services }: Incident): VNode {
  return (
    <div class="row">
      {services.map((name) => (
        <a key={name} href={servicePath(stack, name)}>
          {qualified(stack, name)}
        </a>
      ))}
    </div>
  );
}

const COLUMNS: Column<Incident>[] = [
  {
    title: "Started",
    cell: ({ stack, id, startedAt }) => (
      <a href={incidentPath(stack, id)}>
        <Ago at={startedAt} />
      </a>
    ),
  },
  { title: "Duration", cell: lasted },
  { title: "Services", cell: serviceLinks, minor: true },
  figureColumn("Failed requests", ({ failedRequests }) => Number(failedRequests), count),
  { title: "Cause", cell: ({ cause }) => cause?.message ?? UNKNOWN },
];

export function IncidentsPage(): VNode {
  const query = useQuery(api.incidents.listIncidents, {}, POLL_MS);
  const empty = <Empty title="No incidents" />;
  return (
    <Page title="Incidents" summary="in the last 30 days">
      <div class="card">
        <Loaded query={query}>
          {({ incidents }) => (
            <Table label="Incidents" columns={COLUMNS} rows={incidents} rowKey={idOf} empty={empty} />
          )}
        </Loaded>
      </div>
    </Page>
  );
}

export function IncidentPage({ id }: { id: string }): VNode {
  const [stack] = useParameter("stack");
  const query = useQuery(api.incidents.getIncident, { incident: id, stack }, POLL_MS);
  const incident = query.data?.incident;
  return (
    <Page
      title={incident?.cause?.message ?? shortId(id)}
      trail={[{ title: "Incidents", href: "/incidents" }]}
      summary={incident && serviceLinks(incident)}
    >
      {whyMissing(query.error?.code) ?? (
        <Loaded query={query}>{() => incident && <Details incident={incident} />}</Loaded>
      )}
    </Page>
  );
}

function whyMissing(code?: Code): VNode | undefined {
  if (code !== Code.NotFound) return undefined;
  return <Empty title="There is no such incident">Incidents are kept for 30 days.</Empty>;
}

function Details({ incident }: { incident: Incident }): VNode {
  const { id, stack, services, startedAt, endedAt, failedRequests, cause, earlierCauses, chart } = incident;
  // The record does not say how to undo a change, because the next change would make that wrong.
  const outage = useOutages().all.find((ongoing) => ongoing.incident === id);
  const undoOf = ({ message }: PrecedingChange) => {
    const change = outage?.cause.changes.find((current) => current.message === message);
    return outage && change && <Undo change={change} culprit={outage.id} />;
  };
  const marks = useMarks(stackName(stack));
  const history = useMemo(() => ({ data: historyOf(chart) }), [chart]);
  return (
    <>
      <Facts
        large
        facts={[
          ["Started", <Ago at={startedAt} />],
          ["Duration", lasted(incident)],
          ["Failed requests", count(failedRequests)],
          ["ID", <small>{shortId(id)}</small>],
        ]}
      />
      {cause && (
        <Card title="Cause">
          <div class="cause">
            <CauseDetails cause={cause} stack={stack} undoOf={undoOf} />
          </div>
          {cause.others.map((other, i) => (
            <Cause key={i} cause={other} stack={stack} isOver={endedAt !== undefined} />
          ))}
        </Card>
      )}
      {earlierCauses.length > 0 && (
        <Card title="Earlier causes" hint="oldest first">
          {earlierCauses.map((earlier, i) => (
            <Cause key={i} cause={earlier} stack={stack} isOver />
          ))}
        </Card>
      )}
      {history.data && (
        <Charts history={history} marks={marks}>
          <RequestsPanel history={history} hint={`to ${services[0] ?? UNKNOWN}`} />
          <LatencyPanel history={history} />
        </Charts>
      )}
    </>
  );
}

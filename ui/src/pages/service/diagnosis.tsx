// Why a service is not well: what its containers and its measurements say.

import type { VNode } from "preact";

import { FindingKind } from "#proto/findings";
import type { Service } from "#proto/service";
import { api } from "../../api";
import { Cause } from "../../components/cause";
import { Card } from "../../components/layout";
import { Notice, Status } from "../../components/states";
import { Ago } from "../../components/time";
import { count } from "../../format";
import { useNow, useQuery } from "../../live";
import { incidentPath, servicePath } from "../../paths";
import { useOutages } from "../../problems";
import { containerState } from "../../status";
import { FindingList, findingsHint, usePastToggle } from "./findings";
import { lastOutput, listContainers } from "./queries";
import { explain, groupReplicas, isTroubled, replicaName, witness } from "./replicas";
import { Routes } from "./routes";
import { remarks } from "./summary";

const REFRESH_MS = 5000;
/** Number of replicas that are explained here. */
const SHOWN = 5;
/** The findings that a cause makes redundant. */
const ABOUT_REQUESTS = [
  FindingKind.REQUEST_FAILURES,
  FindingKind.SLOW_REQUESTS,
  FindingKind.PEER_FAILURES,
  FindingKind.SLOW_PEER,
];

export function Diagnosis({ service }: { service: Service }): VNode {
  // Then the page has the card of the outage, which tells the cause.
  const hasOutage = useOutages().touching(service.stack, service.spec?.name).length > 0;
  const report = useQuery(
    api.stats.getFindings,
    { service: service.id, allKinds: true, withLogLines: true },
    REFRESH_MS,
  );
  const listing = useQuery(listContainers, service.id);
  const now = useNow(1000) / 1000;

  const troubled = groupReplicas(listing.data?.containers ?? []).filter((replica) => isTroubled(replica, now));
  const shown = troubled.slice(0, SHOWN);
  const more = troubled.length - shown.length + (listing.data?.omitted ?? 0);
  // Replicas mostly fail alike, so one output is enough.
  const quoted = shown.find(witness);
  const output = useQuery(lastOutput, quoted && witness(quoted)?.id, REFRESH_MS).data;

  const { findings = [], cause, lastIncident, routes = [] } = report.data?.services[0] ?? {};
  const relevant = cause ? findings.filter(({ kind }) => !ABOUT_REQUESTS.includes(kind)) : findings;
  const past = usePastToggle(relevant);
  const listed = relevant.filter(past.isShown);
  const isHealthy = !cause && !hasOutage && troubled.length === 0;
  const error = listing.error ?? report.error;
  const isLoading = !error && !(report.data && listing.data);
  const isEmpty =
    hasOutage &&
    !error &&
    troubled.length + relevant.length + remarks(service).length === 0 &&
    !report.data?.gaps.length;
  const card = (
    <Card title="Findings" hint={findingsHint(report.data)} actions={past.button}>
      {error && <Notice tone="warn">Findings may be missing: {error.rawMessage}</Notice>}
      {cause && !hasOutage && <Cause cause={cause} stack={service.stack} />}
      <ul class="findings" aria-busy={isLoading}>
        {shown.map((replica) => {
          const { tone } = containerState(replica.latest);
          return (
            <li key={replica.key}>
              <Status tone={tone === "ok" ? "warn" : tone}>
                <span>
                  <strong>{replicaName(replica.latest)}</strong> {explain(replica, now, service.spec?.restart)}
                </span>
              </Status>
              {replica === quoted && output && (
                <pre role="group" aria-label="Last output" tabIndex={0}>
                  {output}
                </pre>
              )}
            </li>
          );
        })}
        {more > 0 && (
          <li>
            <a href={servicePath(service.stack, service.spec?.name ?? "", "containers")}>and {count(more)} more</a>
          </li>
        )}
        {remarks(service).map((remark) => (
          <li key={remark}>
            <Status tone="idle">{remark}</Status>
          </li>
        ))}
        {!error && isHealthy && listed.length === 0 && (
          <li>
            {isLoading ? (
              <span class="muted loading">Loading…</span>
            ) : (
              <Status tone="ok">The measurements show no ongoing problem.</Status>
            )}
          </li>
        )}
      </ul>
      <FindingList findings={listed} gaps={report.data?.gaps} />
      {lastIncident && !hasOutage && (isHealthy || !lastIncident.endedAt) && (
        <p class="muted">
          <a href={incidentPath(service.stack, lastIncident.id)}>
            {lastIncident.endedAt ? "Last incident" : "Ongoing incident"}
          </a>
          , started <Ago at={lastIncident.startedAt} />
          {!cause && lastIncident.message && `: ${lastIncident.message}`}
        </p>
      )}
    </Card>
  );
  return (
    <>
      {!isEmpty && card}
      <Routes routes={routes} />
    </>
  );
}

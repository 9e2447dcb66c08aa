// A deployment in progress, or the outcome of one that went wrong.

import type { ComponentChildren, VNode } from "preact";

import {
  DeploymentPhase,
  DeploymentStrategy,
  VerdictOutcome,
  VerdictReason,
  type Deployment,
  type Verdict,
} from "#proto/deployment";
import type { RevisionFigures } from "#proto/history";
import type { Service } from "#proto/service";
import type { Attempts } from "#proto/stats";
import { api } from "../../api";
import { Card, Facts } from "../../components/layout";
import { Status, type Tone } from "../../components/states";
import { Table, type Column } from "../../components/table";
import { Ago } from "../../components/time";
import { count, duration, percent, UNKNOWN, word } from "../../format";
import { useQuery } from "../../live";
import type { Propose } from "./actions";
import { mayPromote, reference, stages } from "./summary";
import "./deployment.css";

const REFRESH_MS = 2000;

interface DeploymentProps {
  service: Service;
  deployment: Deployment;
}

export function DeploymentCard({ service, deployment, propose }: DeploymentProps & { propose?: Propose }): VNode {
  const { fromRevision, toRevision, restoresRevision, strategy, endedAt } = deployment;
  const isRollback = restoresRevision > 0;
  const isJudged = !endedAt && !isRollback;
  const kind = word(DeploymentStrategy, strategy || DeploymentStrategy.ROLLING).replace(" ", "-");
  return (
    <Card
      title="Deployment"
      hint={
        isRollback
          ? `rollback of revision ${toRevision - 1n}`
          : `${kind}, from revision ${fromRevision} to ${toRevision}`
      }
      actions={
        propose &&
        mayPromote(deployment) && (
          <button class="primary" onClick={() => propose({ kind: "promote" })}>
            Promote
          </button>
        )
      }
    >
      <div class="grid deployment">
        <div class="deployment-progress">
          <strong>
            <DeploymentStatus deployment={deployment} />
          </strong>
          {isJudged && <Stages service={service} />}
          <Judgement verdict={deployment.verdict} />
          <Progress service={service} deployment={deployment} />
          {deployment.paused && !endedAt && (
            <p class="muted">
              To continue, run <code>warren service resume {reference(service)}</code>.
            </p>
          )}
        </div>
        {isJudged && <Comparison key={String(toRevision)} service={service} deployment={deployment} />}
      </div>
    </Card>
  );
}

function toneOf({ phase, paused, verdict, restoresRevision, endedAt }: Deployment): Tone {
  if (phase === DeploymentPhase.SUPERSEDED) return "idle";
  if (restoresRevision > 0) return "warn";
  if (verdict?.outcome === VerdictOutcome.WORSE) return "bad";
  if (phase === DeploymentPhase.SUCCEEDED) return "ok";
  return paused || endedAt ? "warn" : "busy";
}

/** The message of a rollback includes its cause. */
export function DeploymentStatus({ deployment }: { deployment: Deployment }): VNode {
  const { message } = deployment;
  return <Status tone={toneOf(deployment)}>{message.charAt(0).toUpperCase() + message.slice(1)}</Status>;
}

export function Judgement({ verdict }: { verdict: Verdict | undefined }): VNode | null {
  if (!verdict?.outcome) return null;
  const { outcome, message } = verdict;
  const tone = outcome === VerdictOutcome.WORSE ? "bad" : outcome === VerdictOutcome.NO_WORSE ? "ok" : "idle";
  return (
    <p>
      <span class={`badge ${tone}`}>Verdict: {word(VerdictOutcome, outcome)}</span> {message}
    </p>
  );
}

function Stages({ service }: { service: Service }): VNode {
  const { titles, current } = stages(service);
  return (
    <ol class="stages" aria-label="Steps">
      {titles.map((title, i) => (
        <li key={i} class={i < current ? "done" : undefined} aria-current={i === current ? "step" : undefined}>
          {title}
        </li>
      ))}
    </ol>
  );
}

function Progress({
  service: { status },
  deployment: { weight, startedAt, endedAt, deadline },
}: DeploymentProps): VNode {
  const facts: [string, ComponentChildren][] = [
    ["Share of traffic", !endedAt && (weight === undefined ? "equal per container" : `${weight} %`)],
    ["Up to date", status && `${status.updated} of ${status.desired}`],
    ["Started", <Ago at={startedAt} />],
    ["Ended", endedAt && <Ago at={endedAt} />],
    ["Progress deadline", deadline && <Ago at={deadline} />],
  ];
  return <Facts facts={facts.filter(([, value]) => value)} />;
}

interface Measure {
  title: string;
  /** The verdict that this measure can lead to. */
  reason?: VerdictReason;
  of: (figures: RevisionFigures) => ComponentChildren;
}

function failures(attempts: Attempts | undefined): VNode | undefined {
  if (!attempts?.count) return undefined;
  return (
    <>
      {percent(Number(attempts.failures) / Number(attempts.count))}{" "}
      <span class="muted">of {count(attempts.count)}</span>
    </>
  );
}

function measures(slowLimit: number): Measure[] {
  return [
    { title: "Failed requests", reason: VerdictReason.REQUEST_FAILURES, of: (it) => failures(it.requests) },
    {
      title: `Slower than ${duration(slowLimit)}`,
      reason: VerdictReason.LATENCY,
      of: (it) => (slowLimit > 0 ? failures(it.slowRequests) : undefined),
    },
    { title: "Latency, p50", of: (it) => it.requestTimes && duration(it.requestTimes.p50) },
    { title: "Latency, p99", of: (it) => it.requestTimes && duration(it.requestTimes.p99) },
    { title: "Failed DNS queries", reason: VerdictReason.DNS_FAILURES, of: (it) => failures(it.dnsQueries) },
    { title: "Failed connects", reason: VerdictReason.CONNECT_FAILURES, of: (it) => failures(it.connects) },
    { title: "Failed containers", reason: VerdictReason.RESTARTS, of: (it) => count(it.containerFailures) },
    { title: "OOM kills", reason: VerdictReason.OOM_KILLS, of: (it) => count(it.oomKills) },
  ];
}

function Comparison({ service, deployment: { verdict } }: DeploymentProps): VNode | null {
  const { data, error } = useQuery(api.history.compareRevisions, { service: service.id }, REFRESH_MS);
  if (!data?.oldRevision || !data.newRevision) {
    return error ? <p class="muted">The revisions cannot be compared: {error.rawMessage}</p> : null;
  }
  const { oldRevision, newRevision, slowLimit } = data;
  const side = (age: string, figures: RevisionFigures): Column<Measure> => ({
    title: `${age} (rev. ${figures.revision})`,
    numeric: true,
    cell: ({ of }) => of(figures) ?? UNKNOWN,
  });
  const name = ({ title, reason }: Measure) => (
    <>
      {title} {verdict && reason === verdict.reason && <span class="badge bad">worse</span>}
    </>
  );
  return (
    <Table
      label="New against old"
      columns={[{ title: "New against old", cell: name }, side("New", newRevision), side("Old", oldRevision)]}
      rows={measures(slowLimit).filter(({ of }) => of(oldRevision) ?? of(newRevision))}
      rowKey={({ title }) => title}
    />
  );
}

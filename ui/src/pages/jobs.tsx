// Jobs, and below them the runs and logs of the one that the address selects.

import type { VNode } from "preact";
import { useEffect, useRef } from "preact/hooks";

import type { Job, JobRun } from "#proto/job";
import { list } from "../api";
import { useMayDeploy } from "../caller";
import { useFilter } from "../components/filter";
import { Card, Page } from "../components/layout";
import { useProposal } from "../components/proposal";
import { Empty, Notice } from "../components/states";
import { Table, type Column } from "../components/table";
import { count, duration, seconds } from "../format";
import { useQuery } from "../live";
import { imageName, nameOf, qualified } from "../names";
import { jobPath, stackName } from "../paths";
import { useParameter } from "../router";
import { jobRunState } from "../status";
import { scheduleText } from "./jobs/schedule";
import { StartConfirmation } from "./jobs/start";
import {
  ALL_STACKS,
  figureColumn,
  Filtered,
  idOf,
  nameColumn,
  sizeOf,
  STACK_COLUMN,
  stateColumn,
  timeColumn,
} from "./lists";
import { LogView } from "./service/logs";

function fullName(job: Job): string {
  return qualified(stackName(job.stack), nameOf(job));
}

const COLUMNS: Column<Job>[] = [
  nameColumn<Job>(nameOf, (it) => jobPath(it.stack, nameOf(it))),
  STACK_COLUMN,
  stateColumn(
    (it) => jobRunState(it.runs.at(-1)),
    (it) => [it.runs.at(-1)?.message ?? ""],
  ),
  { title: "Schedule", cell: (it) => <code>{scheduleText(it.spec?.job)}</code>, minor: true },
  timeColumn("Last run", (it) => it.runs.at(-1)?.createdAt),
  timeColumn("Next run", (it) => it.nextRunAt),
];

export function JobsPage(): VNode {
  const jobs = useQuery(list.jobs, ALL_STACKS);
  const filter = useFilter("Filter jobs", "jobs");
  const [name] = useParameter("job");
  const selected = jobs.data?.find((it) => fullName(it) === name);
  const texts = (job: Job) => [fullName(job), jobRunState(job.runs.at(-1)).label];
  const empty = <Empty title="No jobs" command="warren job run --name hello busybox -- echo hello" />;
  return (
    <Page title="Jobs" summary={sizeOf(jobs)} actions={filter.input}>
      {name && jobs.data && !selected && <Notice tone="warn">There is no job {name}.</Notice>}
      <div class="card">
        <Filtered query={jobs} filter={filter} texts={texts} empty={empty}>
          {(rows) => <Table label="Jobs" columns={COLUMNS} rows={rows} rowKey={idOf} />}
        </Filtered>
      </div>
      {selected && <Runs key={selected.id} job={selected} />}
    </Page>
  );
}

function Runs({ job }: { job: Job }): VNode {
  const mayDeploy = useMayDeploy(job.stack);
  const { proposed, propose, handlers, warnings } = useProposal<"start">();
  const [number, setNumber] = useParameter("run");
  const run = number ? job.runs.find((it) => String(it.number) === number) : job.runs.at(-1);
  // A long list of jobs would hide that anything has opened.
  const start = useRef<HTMLDivElement>(null);
  useEffect(() => start.current?.focus(), []);

  const link = (it: JobRun) => (
    <a href={`${jobPath(job.stack, nameOf(job))}&run=${it.number}`} aria-current={it === run}>
      Run {it.number}
    </a>
  );
  const columns: Column<JobRun>[] = [
    { title: "Run", cell: link },
    stateColumn<JobRun>(jobRunState, (it) => [it.message]),
    figureColumn("Exit code", (it) => it.exitCode, String),
    figureColumn("Attempts", (it) => it.containerIds.length, count),
    figureColumn(
      "Duration",
      (it) => it.createdAt && it.endedAt && seconds(it.endedAt) - seconds(it.createdAt),
      duration,
    ),
    { ...timeColumn<JobRun>("Started", (it) => it.createdAt), minor: false },
  ];
  return (
    <>
      {warnings}
      {proposed && <StartConfirmation job={job} onStarted={() => setNumber("")} {...handlers} />}
      <div class="list-detail" ref={start} tabIndex={-1}>
        <Card
          title={`Runs of ${nameOf(job)}`}
          hint={imageName(job.spec?.container?.image)}
          actions={mayDeploy && <button onClick={() => propose("start")}>Run now</button>}
          flush
        >
          <Table
            label="Runs"
            columns={columns}
            rows={job.runs.toReversed()}
            rowKey={(it) => String(it.number)}
            empty={<Empty title="No runs" command={`warren job start ${fullName(job)}`} />}
          />
        </Card>
      </div>
      {run ? <RunLogs run={run} /> : number && <Notice tone="warn">Run {number} is not among the kept runs.</Notice>}
    </>
  );
}

function RunLogs({ run: { number, containerIds } }: { run: JobRun }): VNode {
  const [attempt, setAttempt] = useParameter("attempt");
  const container = containerIds.includes(attempt) ? attempt : containerIds.at(-1);
  return (
    <>
      <div class="row">
        <h2>Logs of run {number}</h2>
        {containerIds.length > 1 && (
          <select aria-label="Attempt" value={container} onChange={(event) => setAttempt(event.currentTarget.value)}>
            {containerIds.map((id, index) => (
              <option key={id} value={id}>
                Attempt {index + 1}
              </option>
            ))}
          </select>
        )}
      </div>
      {container ? <LogView key={container} container={container} /> : <Empty title="This run has no container" />}
    </>
  );
}

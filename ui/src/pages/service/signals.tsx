// The measurements of a service over time.

import type { VNode } from "preact";

import type { FailingName } from "#proto/history";
import { Heatmap } from "../../charts/heatmap";
import { useHistory } from "../../charts/history";
import { Charts, CpuPanel, DnsPanel, ErrorsPanel, LatencyPanel, MemoryPanel, RequestsPanel } from "../../charts/panels";
import { WindowPicker } from "../../charts/window";
import { Card } from "../../components/layout";
import { Table, type Column } from "../../components/table";
import { Ago } from "../../components/time";
import { count } from "../../format";

const NAME_COLUMNS: Column<FailingName>[] = [
  { title: "Name", cell: ({ name }) => <code>{name}</code>, sort: ({ name }) => name },
  { title: "Reason", cell: ({ reason }) => reason, sort: ({ reason }) => reason },
  { title: "Failures", numeric: true, cell: (row) => count(row.count), sort: (row) => Number(row.count) },
  { title: "Last failed", numeric: true, minor: true, cell: ({ lastFailedAt }) => <Ago at={lastFailedAt} /> },
];

export function Signals({ stack, name }: { stack: string; name: string }): VNode {
  const history = useHistory({ service: `${stack}/${name}` });
  const { createTimes, startTimes, stopTimes, failingNames = [] } = history.data ?? {};
  return (
    <>
      <div class="row">
        <h2>Measurements</h2>
        <div class="end">
          <WindowPicker />
        </div>
      </div>
      <Charts history={history}>
        <RequestsPanel history={history} />
        <ErrorsPanel history={history} />
        <LatencyPanel history={history} />
        <Heatmap
          history={history}
          title="Create time"
          hint="in the runtime"
          times={createTimes}
          noun="create"
          empty="No container was created in this window"
        />
        <Heatmap
          history={history}
          title="Start time"
          hint="until the process runs"
          times={startTimes}
          noun="start"
          empty="No container started in this window"
        />
        <Heatmap
          history={history}
          title="Stop time"
          hint="signal to exit"
          times={stopTimes}
          noun="stop"
          empty="No container was stopped in this window"
        />
        <DnsPanel history={history} />
        <CpuPanel history={history} />
        <MemoryPanel history={history} />
      </Charts>
      {failingNames.length > 0 && (
        <Card title="Failing names" hint="that its containers could not resolve" flush>
          <Table
            label="Failing names"
            columns={NAME_COLUMNS}
            rows={failingNames}
            rowKey={(row) => `${row.reason} ${row.name}`}
          />
        </Card>
      )}
    </>
  );
}

// The measurements of a service over time.

import type { VNode } from "preact";
import { useMemo } from "preact/hooks";

import type { FailingName, GetHistoryResponse } from "#proto/history";
import { Heatmap } from "../../charts/heatmap";
import { useHistory } from "../../charts/history";
import { Charts, CpuPanel, DnsPanel, ErrorsPanel, LatencyPanel, MemoryPanel, RequestsPanel } from "../../charts/panels";
import { peak } from "../../charts/series";
import { WindowPicker } from "../../charts/window";
import { Card } from "../../components/layout";
import { Table, type Column } from "../../components/table";
import { Ago } from "../../components/time";
import { count } from "../../format";
import { useMarks } from "../marks";

const NAME_COLUMNS: Column<FailingName>[] = [
  { title: "Name", cell: ({ name }) => <code>{name}</code>, sort: ({ name }) => name },
  { title: "Reason", cell: ({ reason }) => reason, sort: ({ reason }) => reason },
  { title: "Failures", numeric: true, cell: (row) => count(row.count), sort: (row) => Number(row.count) },
  { title: "Last failed", numeric: true, minor: true, cell: ({ lastFailedAt }) => <Ago at={lastFailedAt} /> },
];

/** Puts the requests from any client in the place of the ingress's, if a service has only those. */
function asServed(data?: GetHistoryResponse): GetHistoryResponse | undefined {
  if (!data || peak(data.requestRate) > 0 || peak(data.servedRate) === 0) return undefined;
  return {
    ...data,
    requestRate: data.servedRate,
    requestFailureRate: data.servedFailureRate,
    requestTimes: data.servedTimes,
  };
}

export function Signals({ stack, name }: { stack: string; name: string }): VNode {
  const history = useHistory({ service: `${stack}/${name}` });
  const marks = useMarks(stack, name);
  const served = useMemo(() => asServed(history.data), [history.data]);
  const requests = served ? { data: served } : history;
  const { createTimes, startTimes, stopTimes, failingNames = [] } = history.data ?? {};
  return (
    <>
      <div class="row">
        <h2>Measurements</h2>
        <div class="end">
          <WindowPicker />
        </div>
      </div>
      <Charts history={history} marks={marks}>
        <RequestsPanel history={requests} hint={served && "from any client"} />
        <ErrorsPanel history={requests} />
        <LatencyPanel history={requests} />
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

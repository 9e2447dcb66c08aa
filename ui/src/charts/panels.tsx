// The charts that several pages show.

import type { ComponentChildren, VNode } from "preact";

import { Notice } from "../components/states";
import { bytes, count, duration, percent, rate } from "../format";
import { markClass, MarksContext, type PanelProps } from "./chart";
import { Heatmap } from "./heatmap";
import { peak, shares, whereKnown } from "./series";
import { TimeChart } from "./time-chart";
import { marksIn, timelineOf, type Mark } from "./timeline";

const MAX_GAPS = 3;
const MAX_MARKS = 3;
const NO_REQUESTS = {
  empty: "No requests through an ingress in this window",
  command: "warren ingress ls --all-stacks",
};
const NO_CONTAINERS = { empty: "Nothing was measured in this window", command: "warren apply -f FILE" };

/** Arranges charts, and explains once what is missing from them and what is marked. */
export function Charts({
  history,
  marks = [],
  children,
}: PanelProps & { marks?: Mark[]; children: ComponentChildren }): VNode {
  const gaps = history.data ? timelineOf(history.data).gaps : [];
  const marked = history.data ? marksIn(timelineOf(history.data), marks) : [];
  return (
    <div class="charts">
      {history.error && !history.data && <Notice tone="warn">{history.error.rawMessage}</Notice>}
      <div class="charts-grid">
        <MarksContext.Provider value={marks}>{children}</MarksContext.Provider>
      </div>
      {gaps.length > 0 && (
        <p class="chart-gap muted small">
          <span class="chart-hatch" />
          {gaps
            .slice(0, MAX_GAPS)
            .map(({ sentence }) => sentence)
            .join(" ")}
          {gaps.length > MAX_GAPS && ` And ${count(gaps.length - MAX_GAPS, "later gap")}.`}
        </p>
      )}
      {marked.slice(-MAX_MARKS).map((mark) => (
        <p key={mark.text} class="chart-gap muted small">
          <span class={markClass(mark)} />
          {mark.text}
        </p>
      ))}
    </div>
  );
}

export function CpuPanel({ history }: PanelProps): VNode {
  return (
    <TimeChart
      history={history}
      title="CPU"
      lines={({ cpuCores }) => [{ label: "of a core", color: "--series-1", values: cpuCores }]}
      format={percent}
      floor={0.01}
      {...NO_CONTAINERS}
    />
  );
}

export function MemoryPanel({ history }: PanelProps): VNode {
  return (
    <TimeChart
      history={history}
      title="Memory"
      lines={({ memoryBytes }) => [{ label: "in use", color: "--series-2", values: memoryBytes }]}
      format={bytes}
      floor={2 ** 20}
      binary
      {...NO_CONTAINERS}
    />
  );
}

export function RequestsPanel({ history, hint = "through the ingress" }: PanelProps & { hint?: string }): VNode {
  return (
    <TimeChart
      history={history}
      title="Requests"
      hint={hint}
      lines={({ requestRate, requestFailureRate }) =>
        [
          { label: "total", color: "--series-1", values: requestRate },
          { label: "failed", color: "--bad", values: requestFailureRate },
        ].filter(({ values }) => peak(values) > 0)
      }
      format={rate}
      floor={0.2}
      {...NO_REQUESTS}
    />
  );
}

export function ErrorsPanel({ history }: PanelProps): VNode {
  return (
    <TimeChart
      history={history}
      title="Errors"
      hint="share that failed, without rejections like 404"
      lines={(data) => [
        { label: "requests", color: "--bad", values: shares(data.requestFailureRate, data.requestRate) },
        {
          label: "connects",
          stroke: "dashed",
          color: "--series-1",
          values: shares(data.connectFailureRate, data.connectRate),
        },
        { label: "DNS", stroke: "dotted", color: "--series-2", values: shares(data.dnsFailureRate, data.dnsQueryRate) },
      ]}
      format={percent}
      floor={0.01}
      empty="No requests, connects or DNS lookups in this window"
    />
  );
}

/** A step whose rate is still unknown has only its first few requests, and its p99 would dip. */
export function LatencyPanel({ history }: PanelProps): VNode {
  return (
    <TimeChart
      history={history}
      title="Latency"
      hint="of requests"
      lines={({ requestTimes, requestRate }) => [
        { label: "p50", color: "--series-2", values: whereKnown(requestTimes?.p50 ?? [], requestRate) },
        { label: "p99", color: "--series-1", values: whereKnown(requestTimes?.p99 ?? [], requestRate) },
      ]}
      format={duration}
      {...NO_REQUESTS}
    />
  );
}

export function DnsPanel({ history }: PanelProps): VNode {
  return (
    <Heatmap
      history={history}
      title="DNS lookup time"
      hint="query to answer"
      times={history.data?.dnsTimes}
      noun="lookup"
      empty="No DNS lookups in this window"
    />
  );
}

// Follows the logs of a stack, service or container.

import type { CallOptions } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { api } from "../../api";
import { useFilter } from "../../components/filter";
import { Empty, Notice, Status } from "../../components/states";
import { bytes, count } from "../../format";
import { isTransient, useStream } from "../../live";
import { useParameter } from "../../router";
import { useBatches } from "./batches";
import { CAPACITY, LogBuffer, plainText, type Line } from "./log-buffer";
import { SearchForm, useLogSelection } from "./log-search";
import { isNarrowed, withBreaks, type LogSelection, type LogSource } from "./log-selection";
import "./logs.css";

/** Number of lines that are drawn, and that each "Show earlier lines" adds. */
const PAGE = 300;
/** The distance from the end, in pixels, that still counts as the end. */
const SLACK = 8;

interface LogViewProps extends LogSource {
  /** The more there are, the fewer past lines are requested of each. */
  replicas?: number;
}

export function LogView({ replicas, ...source }: LogViewProps): VNode {
  const selection = useLogSelection();
  const { search, since, until } = selection;
  const key = JSON.stringify([source, search?.text, String(since?.seconds), String(until?.seconds)]);
  const [searches, setSearches] = useState(0);
  return (
    <div class="card logs" key={key}>
      <SearchForm source={source} onSearch={() => setSearches(searches + 1)} />
      <Follower key={searches} {...{ source, selection, replicas }} />
    </div>
  );
}

interface FollowerProps {
  source: LogSource;
  selection: LogSelection;
  replicas?: number;
}

/** Streams into `buffer`, and calls `changed` for each line. */
function useLogStream({ source, selection, replicas = 1 }: FollowerProps, buffer: LogBuffer, changed: () => void) {
  const [hasEnded, setEnded] = useState(false);
  // A search that followed would not report the nodes that it could not read.
  const follow = selection.until === undefined && selection.search === undefined;
  async function* open(options: CallOptions) {
    if (hasEnded) return;
    // What was searched for may all be in one container.
    const range = buffer.resume(isNarrowed(selection) ? CAPACITY : Math.ceil(CAPACITY / Math.max(replicas, 10)));
    const past = follow ? range : { ...range, since: selection.since };
    try {
      yield* withBreaks(api.logs.streamLogs({ ...source, ...selection, follow, ...past }, options));
      setEnded(source.container !== undefined && !options.signal?.aborted);
    } finally {
      // Also after an error: while one node is down, the others would search again every second.
      if (!follow && !options.signal?.aborted) setEnded(true);
    }
  }
  const error = useStream(
    open,
    (response) => {
      buffer.add(response);
      changed();
    },
    [],
  );
  return { error, hasEnded, isSearching: !follow && !hasEnded };
}

function Follower(props: FollowerProps): VNode {
  const [buffer] = useState(() => new LogBuffer());
  const [batch, changed] = useBatches();
  const { error, hasEnded, isSearching } = useLogStream(props, buffer, changed);

  const filter = useFilter("Filter these lines");
  const [replica, setReplica] = useParameter("replica");
  // While paused, the stream goes on into the buffer and the page stands still.
  const [paused, setPaused] = useState<{ lines: Line[]; limit: number }>();
  const live = useMemo(() => buffer.lines(), [batch]);
  const { lines, limit } = paused ?? { lines: live, limit: PAGE };

  // The pane is a reversed column: its scroll position is 0 at the end, where it stays while lines are added.
  const pane = useRef<HTMLDivElement>(null);
  const pause = () => setPaused((before) => before ?? { lines, limit });
  const follow = () => {
    pane.current?.scrollTo(0, 0);
    setPaused(undefined);
  };
  useLayoutEffect(() => {
    buffer.setFilter((line) => (replica === "" || line.replica === replica) && filter.matches(plainText(line)));
    changed();
    follow();
  }, [filter.text, replica]);

  const shown = lines.slice(-limit);
  const width = (of: (line: Line) => string) => `${Math.max(0, ...shown.map((line) => of(line).length))}ch`;
  return (
    <>
      <div class="row logs-head">
        {filter.input}
        {!props.source.container && <ReplicaPicker names={buffer.replicas} value={replica} onChange={setReplica} />}
        <div class="row end">
          <span class="muted small">
            {live.length === CAPACITY && "latest "}
            {count(live.length, "line")}
            {live.length < CAPACITY && buffer.isFull() && ` of the latest ${count(CAPACITY)}`}
          </span>
          <span role="status">
            {error ? (
              <Status tone="warn">Interrupted</Status>
            ) : (
              <Status tone={hasEnded || paused ? "idle" : "ok"}>
                {hasEnded ? "Ended" : paused ? "Paused" : isSearching ? "Searching" : "Following"}
              </Status>
            )}
          </span>
          {!hasEnded && <button onClick={paused ? follow : pause}>{paused ? "Follow" : "Pause"}</button>}
        </div>
      </div>
      {error && <Notice tone={isTransient(error) ? "warn" : "bad"}>{error.rawMessage}</Notice>}
      <div
        ref={pane}
        class="logs-pane"
        role="log"
        aria-label="Log lines"
        aria-live="off"
        tabIndex={0}
        onScroll={({ currentTarget }) => (currentTarget.scrollTop < -SLACK ? pause() : setPaused(undefined))}
      >
        <div style={{ "--replica": width((line) => line.replica), "--node": width((line) => line.node) }}>
          {lines.length > limit && (
            <button onClick={() => setPaused({ lines, limit: limit + PAGE })}>Show earlier lines</button>
          )}
          {shown.map((line) => (
            <Row key={line.key} line={line} />
          ))}
          {lines.length === 0 && !isSearching && (
            <Empty title={filter.text || replica || isNarrowed(props.selection) ? "No line matches" : "No output"}>
              {error && "Some logs could not be read."}
              {!error && !hasEnded && "What containers write to stdout and stderr appears here as it is written."}
            </Empty>
          )}
        </div>
      </div>
    </>
  );
}

function ReplicaPicker(props: { names: Set<string>; value: string; onChange: (name: string) => void }): VNode {
  const { names, value, onChange } = props;
  const options = useMemo(
    () =>
      [...new Set(["", value, ...names])].sort(new Intl.Collator("en", { numeric: true }).compare).map((name) => (
        <option key={name} value={name}>
          {name || "All replicas"}
        </option>
      )),
    [names.size, value],
  );
  return (
    <select aria-label="Replica" value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {options}
    </select>
  );
}

function Row({ line }: { line: Line }): VNode {
  return useMemo(() => {
    const date = new Date(Number(line.time / 1_000_000n));
    return (
      <div class={line.stderr ? "log-line stderr" : "log-line"}>
        <time title={date.toString()}>
          {date.toTimeString().slice(0, 8)}.{String(date.getMilliseconds()).padStart(3, "0")}{" "}
        </time>
        <span class="log-replica" title={`${line.stderr ? "stderr" : "stdout"} of container ${line.containerId}`}>
          {line.replica}{" "}
        </span>
        <span class="log-node">{line.node} </span>
        <span class="log-text">
          {line.spans.map(({ text, color, bold }) =>
            color || bold ? <span class={`ansi-${color ?? "plain"} ${bold ? "ansi-bold" : ""}`}>{text}</span> : text,
          )}
          {line.omittedBytes > 0 && <span class="badge">… {bytes(line.omittedBytes)} more</span>}
        </span>
      </div>
    );
  }, [line]);
}

// Which part of a log the nodes are asked for, and the download of all of it.

import { ConnectError } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { StreamLogsResponse } from "#proto/logs";
import { api } from "../../api";
import { Notice } from "../../components/states";
import { bytes } from "../../format";
import { useParameter } from "../../router";
import { replicaOf } from "./log-buffer";
import { logFile, MAX_DOWNLOAD, selectionOf, withBreaks, type LogSelection, type LogSource } from "./log-selection";

/** Returns the selection in the page's address. */
export function useLogSelection(): LogSelection {
  const [[grep], [since], [until]] = [useParameter("grep"), useParameter("since"), useParameter("until")];
  return selectionOf({ grep, since, until });
}

export function SearchForm({ source, onSearch }: { source: LogSource; onSearch: () => void }): VNode {
  const [grep, setGrep] = useParameter("grep");
  const [since, setSince] = useParameter("since");
  const [until, setUntil] = useParameter("until");
  const download = useDownload(source);

  /** Also for a download, which has what the fields say, whether or not they were searched for before. */
  function submit(event: SubmitEvent & { currentTarget: HTMLFormElement }) {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const field = (name: string) => form.get(name) as string;
    const time = (name: string) => field(name) && String(new Date(field(name)).getTime() / 1000);
    const typed = { grep: field("grep"), since: time("since"), until: time("until") };
    if (event.submitter?.getAttribute("name") === "download") {
      void download.start(selectionOf(typed));
      return;
    }
    setGrep(typed.grep);
    setSince(typed.since);
    setUntil(typed.until);
    onSearch();
  }

  function clear() {
    for (const set of [setGrep, setSince, setUntil]) set("");
  }

  return (
    <>
      <form class="row logs-head" role="search" onSubmit={submit}>
        <input name="grep" defaultValue={grep} aria-label="Search the whole log" placeholder="Search the whole log" />
        <TimeField name="since" label="From" value={since} />
        <TimeField name="until" label="Until" value={until} />
        <button>Search</button>
        {(grep || since || until) && (
          <button type="button" class="quiet" onClick={clear}>
            Clear
          </button>
        )}
        <button name="download" class="end" aria-disabled={download.isBusy}>
          {download.isBusy ? "Downloading…" : "Download"}
        </button>
      </form>
      {download.warning && <Notice tone="warn">{download.warning}</Notice>}
    </>
  );
}

/** `value` is in seconds since the Unix epoch, or empty. The field has the local time. */
function TimeField({ name, label, value }: { name: string; label: string; value: string }): VNode {
  const date = new Date(parseFloat(value) * 1000);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60_000);
  const text = Number.isNaN(local.getTime()) ? "" : local.toISOString().slice(0, 19);
  return (
    <label class="row muted small">
      {label}
      <input type="datetime-local" step={1} name={name} defaultValue={text} />
    </label>
  );
}

function useDownload(source: LogSource) {
  const [replica] = useParameter("replica");
  const [isBusy, setBusy] = useState(false);
  const [warning, setWarning] = useState("");

  async function start(selection: LogSelection) {
    if (isBusy) return;
    setBusy(true);
    setWarning("");
    const responses: StreamLogsResponse[] = [];
    const controller = new AbortController();
    let size = 0;
    try {
      const stream = api.logs.streamLogs({ ...source, ...selection }, { signal: controller.signal });
      for await (const response of withBreaks(stream)) {
        if (replica !== "" && replicaOf(response) !== replica) continue;
        responses.push(response);
        size += response.line?.text.length ?? 0;
        if (size < MAX_DOWNLOAD.bytes && responses.length < MAX_DOWNLOAD.lines) continue;
        setWarning(`The download has only ${bytes(size)} of the log. Narrow the search, or use the command line.`);
        break;
      }
    } catch (cause) {
      setWarning(`The download is incomplete: ${ConnectError.from(cause).rawMessage}`);
    }
    controller.abort();
    const link = document.createElement("a");
    link.href = URL.createObjectURL(new Blob(logFile(responses), { type: "text/plain" }));
    link.download = `${source.stack ?? responses[0]?.serviceName ?? "empty"}.log`;
    link.click();
    URL.revokeObjectURL(link.href);
    setBusy(false);
  }

  return { start, isBusy, warning };
}

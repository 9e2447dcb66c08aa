// Hooks that keep data current while the tab is visible. A hidden tab makes no calls, unless a query says so.

import { Code, ConnectError, type CallOptions } from "@connectrpc/connect";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { api, type Call } from "./api";
import { Store, useStore } from "./store";

const RETRY_MS = 1000;
const TIMEOUT_MS = 20_000;
/** Some answers change with time alone. */
const MAX_AGE_MS = 15_000;

const visible = new Store(!document.hidden);
document.addEventListener("visibilitychange", () => visible.set(!document.hidden));

/** Counts the changes of the cluster's state that this page knows of. */
const changes = new Store(0);
/** Counts the changes of leader. A stream from a former leader may stay open and silent. */
const elections = new Store(0);
/** Why no leader answers. A stream cannot tell, because `warren ui` sends its headers before it reaches a manager. */
const outage = new Store<ConnectError | undefined>(undefined);

/** Has all queries of the state read again. */
export function refresh(): void {
  changes.set(changes.value + 1);
}

/** Resolves after `ms`, on abort, or when `wake` changes. */
function pause(ms: number, signal: AbortSignal, wake?: Store<number>): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      unsubscribe?.();
      signal.removeEventListener("abort", done);
      resolve();
    };
    const timer = setTimeout(done, signal.aborted ? 0 : ms);
    const unsubscribe = wake?.subscribe(done);
    signal.addEventListener("abort", done);
  });
}

/** Repeats `round`, and starts over when `inputs` change. A hidden tab has no rounds, or waits `hiddenMs` before each. */
function useLoop(
  round: ((signal: AbortSignal) => Promise<void>) | undefined,
  inputs: unknown[],
  hiddenMs?: number,
): void {
  const delay = useStore(visible) ? 0 : hiddenMs;
  // Not `useEffect`, which would delay the first call until after the next paint.
  useLayoutEffect(() => {
    if (delay === undefined || round === undefined) return;
    const controller = new AbortController();
    const { signal } = controller;
    void (async () => {
      for (;;) {
        if (delay > 0) await pause(delay, signal);
        if (signal.aborted) return;
        await round(signal);
      }
    })();
    return () => controller.abort();
  }, [delay, ...inputs]);
}

/** Whether an error is about the way to the leader, and so says nothing about the object. */
export function isTransient(error: ConnectError): boolean {
  return [Code.Unavailable, Code.Unknown, Code.DeadlineExceeded, Code.Canceled].includes(error.code);
}

/** Has neither field at first, and both if the latest answer could not be renewed. */
export interface Query<T> {
  data?: T;
  error?: ConnectError;
}

/**
 * Returns the latest answer to a call. It is repeated when the cluster's state changes or, for measurements, at the
 * interval `everyMs`. `call` must be the same function in each render. Without a request, nothing is called.
 * Only with `hiddenEveryMs` does it go on in a hidden tab.
 */
export function useQuery<Request, Response>(
  call: Call<Request, Response>,
  request: NoInfer<Request> | undefined,
  everyMs?: number,
  hiddenEveryMs?: number,
): Query<Response> {
  const key = JSON.stringify([request], (_, value: unknown) => (typeof value === "bigint" ? String(value) : value));
  const [latest, setLatest] = useState<Query<Response> & { key?: string }>({});

  async function round(sent: Request, signal: AbortSignal) {
    const [began, known] = [performance.now(), changes.value];
    try {
      const data = await call(sent, { signal, timeoutMs: TIMEOUT_MS });
      if (!signal.aborted) setLatest({ key, data });
    } catch (cause) {
      if (signal.aborted) return;
      const error = ConnectError.from(cause);
      setLatest((old) => ({ key, error, data: old.key === key && isTransient(error) ? old.data : undefined }));
      if (isTransient(error)) return pause(RETRY_MS, signal);
    }
    // The longer an answer takes, the less often it is requested.
    await pause(Math.max(everyMs ?? 0, Math.min(3 * (performance.now() - began), 5000)), signal);
    if (everyMs === undefined && changes.value === known) await pause(MAX_AGE_MS, signal, changes);
  }

  useLoop(request === undefined ? undefined : (signal) => round(request, signal), [call, key, everyMs], hiddenEveryMs);
  return latest.key === key ? latest : {};
}

/**
 * Passes a stream's messages to `receive`. `open` is called again whenever the stream has ended, the leader has changed
 * or the tab returns, so it decides where to resume. Returns the error while the stream is down.
 */
export function useStream<T>(
  open: (options: CallOptions) => AsyncIterable<T>,
  receive: (message: T) => void,
  inputs: unknown[],
): ConnectError | undefined {
  const [error, setError] = useState<ConnectError>();
  const latest = useRef({ open, receive });
  latest.current = { open, receive };

  async function round(signal: AbortSignal) {
    try {
      for await (const message of latest.current.open({ signal, onHeader: () => setError(undefined) })) {
        if (signal.aborted) return;
        latest.current.receive(message);
      }
    } catch (cause) {
      if (!signal.aborted) setError(ConnectError.from(cause));
    }
    await pause(RETRY_MS, signal);
  }

  useLoop(round, [useStore(elections), ...inputs]);
  return useStore(outage) ?? error;
}

/** Follows the state's revision, which drives all other queries. Used once. */
export function useRevision(): Query<{ leader: string }> {
  const query = useQuery(api.cluster.getRevision, {}, 1000);
  useEffect(() => outage.set(query.error), [query.error]);
  const before = useRef(query.data);
  useEffect(() => {
    const [old, now] = [before.current, query.data];
    if (now === undefined) return;
    before.current = now;
    // Also for the first answer: other queries may have been answered at an earlier revision.
    if (old?.revision !== now.revision) refresh();
    if (old !== undefined && old.leader !== now.leader) elections.set(elections.value + 1);
  }, [query.data]);
  return query;
}

/** Returns the time in milliseconds, and renders again at an interval. */
export function useNow(everyMs = 5000): number {
  const [, setTick] = useState(0);
  useLoop(
    async (signal) => {
      await pause(everyMs, signal);
      if (!signal.aborted) setTick(Date.now());
    },
    [everyMs],
  );
  return Date.now();
}

// The session with `warren ui`. It takes a cookie and a key: browsers send a cookie to every port of a host, while only
// this origin can read the key.

import { Store } from "./store";

const KEY = "warren-session-key";

export type SessionState = "starting" | "open" | "refused" | "ended";

export const session = new Store<SessionState>("starting");

/** Like `fetch`, with the session's key. */
export async function fetchInSession(input: RequestInfo | URL, init?: RequestInit): Promise<Response> {
  const key = localStorage.getItem(KEY);
  const headers = new Headers(init?.headers);
  headers.set(KEY, key ?? "");
  const response = await fetch(input, { ...init, headers });
  // Another tab may have begun a new session meanwhile.
  if (response.status === 401 && key === localStorage.getItem(KEY)) session.set("ended");
  return response;
}

async function redeem(token: string): Promise<void> {
  history.replaceState(null, "", location.pathname + location.search);
  const response = await fetch("/session", { method: "POST", body: token }).catch(() => undefined);
  if (response?.ok) localStorage.setItem(KEY, ((await response.json()) as { key: string }).key);
}

async function signIn(): Promise<void> {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token !== null) await redeem(token);
  if (localStorage.getItem(KEY) !== null) session.set("open");
  else session.set(token === null ? "ended" : "refused");
}

/** Signs in now, and again when a link is pasted into this tab or opened in another. */
export function startSession(): void {
  for (const event of ["hashchange", "storage"]) addEventListener(event, () => void signIn());
  void signIn();
}

export async function signOut(): Promise<void> {
  // If `warren ui` does not answer, forgetting the key is enough.
  await fetchInSession("/session", { method: "DELETE" }).catch(() => undefined);
  localStorage.removeItem(KEY);
  session.set("ended");
}

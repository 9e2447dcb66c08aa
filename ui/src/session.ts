// The session with a gateway. It takes a cookie and a key: browsers send a cookie to every port of a host, while only
// this origin can read the key.

import { Store } from "./store";

const KEY = "warren-session-key";
/** Where this tab keeps a sign-in while it is at the provider. */
const PENDING = "warren-sign-in";
const CALLBACK = "/signed-in";
const REPLACE = "You are signed in already. Sign in as the owner of this link instead?";

/** Whether the nodes serve the pages to a team. `warren ui` has no HTTPS. */
export const isShared = location.protocol === "https:";

/** `refusal` says why the last attempt to sign in has failed. */
export type SessionState = "starting" | "open" | { refusal?: string };

interface PendingSignIn {
  state: string;
  verifier: string;
  /** The path and query to return to. */
  page: string;
}

export const session = new Store<SessionState>("starting");

/** Like `fetch`, with the session's key. */
export async function fetchInSession(input: RequestInfo | URL, init?: RequestInit): Promise<Response> {
  const key = localStorage.getItem(KEY);
  const headers = new Headers(init?.headers);
  headers.set(KEY, key ?? "");
  const response = await fetch(input, { ...init, headers });
  // Another tab may have begun a new session meanwhile.
  if (response.status === 401 && key === localStorage.getItem(KEY)) endSession();
  return response;
}

export function endSession(): void {
  if (session.value !== "open") return;
  if (isShared) localStorage.removeItem(KEY);
  session.set({});
}

/** Returns the gateway's answer, or throws its refusal. */
async function post<T>(path: string, body?: string, headers?: HeadersInit): Promise<T> {
  const response = await fetch(path, { method: "POST", body, headers });
  if (!response.ok) throw new Error(await response.text());
  return (await response.json()) as T;
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

function refuse(error: unknown): void {
  session.set({ refusal: messageOf(error) });
}

/** Sends the browser to the identity provider. */
export async function beginSignIn(): Promise<void> {
  try {
    const { url, state, verifier } = await post<{ url: string; state: string; verifier: string }>("/sign-in");
    const pending: PendingSignIn = { state, verifier, page: location.pathname + location.search };
    sessionStorage.setItem(PENDING, JSON.stringify(pending));
    location.assign(url);
  } catch (error) {
    refuse(error);
  }
}

/** Opens a session with what the provider has sent the browser back with, and loads the page at which it began. */
async function completeSignIn(): Promise<void> {
  const returned = new URLSearchParams(location.search);
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? "null") as PendingSignIn | null;
  sessionStorage.removeItem(PENDING);
  // With the origin, a path like `//example.com` stays a path.
  history.replaceState(null, "", location.origin + (pending?.page ?? "/"));
  // Otherwise a link could sign this browser in as somebody else.
  if (pending?.state !== returned.get("state")) throw new Error("this sign-in was not begun in this tab");

  const code = returned.get("code");
  const why = returned.get("error_description") ?? returned.get("error") ?? "it has sent no code";
  if (code === null) throw new Error(`the identity provider has refused the sign-in: ${why}`);
  const proof = JSON.stringify({ code, verifier: pending.verifier, issuer: returned.get("iss") ?? "" });
  const { key } = await post<{ key: string }>(CALLBACK, proof, { "Content-Type": "application/json" });
  localStorage.setItem(KEY, key);
  location.reload();
}

async function resume(): Promise<void> {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  let refusal: string | undefined;
  if (token !== null) history.replaceState(null, "", location.origin + location.pathname + location.search);
  // Anybody with a role can make a link, and send a browser to it.
  const mayReplace = () => !isShared || localStorage.getItem(KEY) === null || confirm(REPLACE);
  if (token !== null && mayReplace()) {
    await post<{ key: string }>("/session", token).then(
      ({ key }) => localStorage.setItem(KEY, key),
      (error: unknown) => (refusal = messageOf(error)),
    );
  }
  session.set(localStorage.getItem(KEY) === null ? { refusal } : "open");
}

/** Signs in now, and again when a link is pasted into this tab or opened in another. */
export function startSession(): void {
  for (const event of ["hashchange", "storage"]) addEventListener(event, () => void resume());
  if (isShared && location.pathname === CALLBACK) completeSignIn().catch(refuse);
  else void resume();
}

export async function signOut(): Promise<void> {
  // The request outlives this tab. Before any answer, the key is forgotten: the cookie is of no use without it.
  const request = fetchInSession("/session", { method: "DELETE", keepalive: true });
  localStorage.removeItem(KEY);
  session.set({});

  const response = await request.catch(() => undefined);
  const isOver = !isShared || response?.ok === true || response?.status === 401;
  if (!isOver && session.value !== "open") {
    session.set({ refusal: "this browser has forgotten the session, but no manager has confirmed its end" });
  }
}

// The frame around all pages.

import type { VNode } from "preact";
import { useEffect, useErrorBoundary, useMemo } from "preact/hooks";

import { OperatorRole } from "#proto/access";
import { api } from "./api";
import { CallerContext } from "./caller";
import { Notice, Status } from "./components/states";
import { word } from "./format";
import { isTransient, useQuery, useRevision } from "./live";
import { usePath } from "./router";
import { route, SECTIONS } from "./routes";
import { session, signOut } from "./session";
import { useStore } from "./store";

export function App(): VNode | null {
  const state = useStore(session);
  if (state === "starting") return null;
  if (state === "open") return <Shell />;
  return (
    <main class="sign-in">
      <Logo />
      <h1>{state === "refused" ? "This link was used already, or has expired" : "You are signed out"}</h1>
      <p>
        For a new link, press Enter where <code>warren ui</code> is running, or run it again.
      </p>
    </main>
  );
}

function Shell(): VNode {
  const path = usePath();
  const { data: cluster, error } = useRevision();
  const { data: caller } = useQuery(api.operators.getCaller, {});
  // The shell renders every second; the page need not.
  const content = useMemo(() => <Content path={path} />, [path]);
  return (
    <CallerContext.Provider value={caller}>
      <header class="top">
        <a class="skip" href="#content">
          Skip to content
        </a>
        <span class="brand">
          <Logo /> Warren
        </span>
        <nav aria-label="Main">
          {SECTIONS.map(({ segment, title }) => (
            <a key={segment} href={`/${segment}`} aria-current={path.split("/")[1] === segment ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
        <div class="account">
          <span role="status" title={cluster && `The leader is ${cluster.leader}`}>
            {error ? <Status tone="warn">Reconnecting</Status> : cluster && <Status tone="ok">Live</Status>}
          </span>
          {caller && (
            <span class="caller" title={caller.stacks.join(", ")}>
              <span class="truncate">{caller.name}</span> <span class="badge">{word(OperatorRole, caller.role)}</span>
            </span>
          )}
          <button class="quiet" onClick={() => void signOut()}>
            Sign out
          </button>
        </div>
      </header>
      <main id="content" tabIndex={-1}>
        {error && isTransient(error) && (
          <Notice tone="warn">
            This page may be out of date:{" "}
            {error.cause instanceof TypeError ? "warren ui does not answer. Is it still running?" : error.rawMessage}
          </Notice>
        )}
        {error && !isTransient(error) ? <Notice tone="bad">{error.rawMessage}</Notice> : content}
      </main>
    </CallerContext.Provider>
  );
}

function Content({ path }: { path: string }): VNode {
  const [failure, reset] = useErrorBoundary((error) => reportError(error)) as [Error | undefined, () => void];
  useEffect(() => {
    // A link within the old page has gone with it, and would take the keyboard's position along.
    return () => {
      reset();
      if (document.activeElement === document.body) document.getElementById("content")?.focus({ preventScroll: true });
    };
  }, [path]);
  return failure ? <Notice tone="bad">This page cannot be shown: {failure.message}</Notice> : route(path);
}

function Logo(): VNode {
  return <img class="logo" alt="" src={document.querySelector<HTMLLinkElement>("link[rel=icon]")?.href} />;
}

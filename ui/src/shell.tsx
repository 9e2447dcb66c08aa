// The current page, with the caller and the state of the connection.

import "./charts/locale";

import { Code } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useEffect, useErrorBoundary, useMemo } from "preact/hooks";

import { OperatorRole } from "#proto/access";
import { api } from "./api";
import { CallerContext } from "./caller";
import { Notice, Status } from "./components/states";
import { word } from "./format";
import { Frame } from "./frame";
import { isTransient, useQuery, useRevision } from "./live";
import { ProblemsContext, useProblemsQuery } from "./problems";
import { usePath } from "./router";
import { route } from "./routes";
import { endSession, isShared, signOut } from "./session";

const SILENT = isShared ? "the node does not answer" : "warren ui does not answer. Is it still running?";

export function Shell(): VNode {
  const path = usePath();
  const { data: cluster, error } = useRevision();
  const { data: caller } = useQuery(api.operators.getCaller, {});
  const problems = useProblemsQuery();
  // A manager has ended the session, which the gateway cannot know.
  const hasEnded = error?.code === Code.Unauthenticated;
  useEffect(() => (hasEnded ? endSession() : undefined), [hasEnded]);
  // The shell renders every second; the page need not.
  const content = useMemo(() => <Content path={path} />, [path]);
  const account = (
    <>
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
    </>
  );
  return (
    <CallerContext.Provider value={caller}>
      <ProblemsContext.Provider value={problems}>
        <Frame account={account}>
          {error && isTransient(error) && (
            <Notice tone="warn">
              This page may be out of date: {error.cause instanceof TypeError ? SILENT : error.rawMessage}
            </Notice>
          )}
          {problems.error && !error && (
            <Notice tone="warn">
              Could not check for problems, so states may be wrong: {problems.error.rawMessage}
            </Notice>
          )}
          {error && !isTransient(error) ? <Notice tone="bad">{error.rawMessage}</Notice> : content}
        </Frame>
      </ProblemsContext.Provider>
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

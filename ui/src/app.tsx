// What shows without the API's client, which takes most of the time to start: it decodes the descriptors of all messages.

import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";

import { Frame, Logo } from "./frame";
import { beginSignIn, isShared, session } from "./session";
import { useStore } from "./store";

export function App(): VNode {
  const state = useStore(session);
  const [shell, setShell] = useState<VNode>();
  useEffect(() => {
    import("./shell").then(
      ({ Shell }) => setShell(<Shell />),
      (error: unknown) => setShell(<Frame>The pages cannot be loaded: {String(error)}</Frame>),
    );
  }, []);

  if (state === "open" && shell) return shell;
  if (state === "open" || state === "starting") {
    return (
      <Frame>
        <div class="empty loading" aria-busy="true">
          Loading…
        </div>
      </Frame>
    );
  }
  if (isShared) return <SharedSignIn refusal={state.refusal} />;
  return (
    <main class="sign-in">
      <Logo />
      <h1>{state.refusal === undefined ? "You are signed out" : "This link was used already, or has expired"}</h1>
      <p>
        For a new link, press Enter where <code>warren ui</code> is running, or run it again.
      </p>
    </main>
  );
}

function SharedSignIn({ refusal }: { refusal?: string }): VNode {
  return (
    <main class="sign-in">
      <Logo />
      <h1>Warren</h1>
      {refusal !== undefined && <p role="alert">You are not signed in: {refusal}</p>}
      <button class="primary" onClick={() => void beginSignIn()}>
        Sign in
      </button>
      <p>
        Or open a link from <code>warren ui link</code>.
      </p>
    </main>
  );
}

// The dialog that explains an action, and performs it.

import { ConnectError, type CallOptions } from "@connectrpc/connect";
import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { isTransient, refresh } from "../live";
import { Notice } from "./states";
import "./confirmation.css";

/** Long enough for a registry to resolve a tag. */
const TIMEOUT_MS = 60_000;

/** How a dialog reports to its page. */
export interface DialogHandlers {
  onClose: () => void;
  /** Receives what the user must still learn after the dialog has closed. */
  onWarnings: (warnings: string[]) => void;
}

interface ConfirmationProps extends DialogHandlers {
  verb: string;
  /** The name of what is acted on. */
  subject: string;
  /** Makes the call, and returns its warnings. */
  perform: (requestId: string, options: CallOptions) => Promise<string[]>;
  /** What the user has entered. Another input is another request. */
  input?: string;
  /** False until the dialog can show what the action would do. */
  isReady?: boolean;
  /** What has changed so that the action no longer means the same, like "deployment". */
  outdated?: string;
  /** The harm that the action is likely to do. The user must accept it before the action can be confirmed. */
  caution?: string;
  children: ComponentChildren;
}

export function Confirmation(props: ConfirmationProps): VNode {
  const { verb, subject, perform, input, isReady = true, outdated, caution, onClose, onWarnings, children } = props;
  const id = useId();
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);

  const [refusals, setRefusals] = useState(0);
  const requestId = useMemo(() => crypto.randomUUID(), [input, refusals]);
  const [isBusy, setBusy] = useState(false);
  const [failure, setFailure] = useState<string>();
  const [accepted, setAccepted] = useState<string>();
  const isBlocked = isBusy || !isReady || outdated !== undefined || (caution !== undefined && caution !== accepted);

  async function submit(event: Event) {
    event.preventDefault();
    if (isBlocked) return;
    setBusy(true);
    setFailure(undefined);
    try {
      onWarnings(await perform(requestId, { timeoutMs: TIMEOUT_MS }));
      dialog.current?.close();
    } catch (cause) {
      const error = ConnectError.from(cause);
      // A request whose answer was lost keeps its id, so that a second attempt does not apply it twice.
      if (!isTransient(error)) setRefusals(refusals + 1);
      if (dialog.current?.open) setFailure(error.rawMessage);
      else onWarnings([`${verb} failed: ${error.rawMessage}`]);
      setBusy(false);
    }
    refresh();
  }

  function keepInputWhileBusy(event: Event) {
    if (isBusy) event.preventDefault();
  }

  return (
    <dialog ref={dialog} class="card confirmation" aria-labelledby={id} onClose={onClose}>
      <form onSubmit={(event) => void submit(event)} onBeforeInput={keepInputWhileBusy}>
        <h2 id={id}>
          {verb} {subject}
        </h2>
        {children}
        {caution !== undefined && (
          <Notice tone="warn">
            {caution}
            <label class="confirmation-accept">
              <input
                type="checkbox"
                checked={caution === accepted}
                onChange={({ currentTarget }) => setAccepted(currentTarget.checked ? caution : undefined)}
              />
              {verb} anyway
            </label>
          </Notice>
        )}
        {failure !== undefined && <Notice tone="bad">{failure}</Notice>}
        {outdated && !isBusy && (
          <Notice tone="warn">The {outdated} has changed since this dialog opened. Cancel to review it.</Notice>
        )}
        <div class="row end">
          <button type="button" onClick={() => dialog.current?.close()}>
            {isBusy ? "Close" : "Cancel"}
          </button>
          {/* Not `disabled`, which would drop the keyboard's focus. */}
          <button class="primary" aria-disabled={isBlocked}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  );
}

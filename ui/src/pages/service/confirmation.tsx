// The dialog that explains an action, and performs it.

import { ConnectError } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";

import type { Service } from "#proto/service";
import { api } from "../../api";
import { Notice } from "../../components/states";
import { count } from "../../format";
import { isTransient, refresh } from "../../live";
import { isStale, perform, type Action } from "./actions";
import { Judgement } from "./deployment";
import { stages } from "./summary";
import "./confirmation.css";

const VERBS = { scale: "Scale", restart: "Restart", promote: "Promote", rollback: "Roll back" };
const MAX_REPLICAS = 100_000;

interface ConfirmationProps {
  service: Service;
  proposed: Action;
  onClose: () => void;
  /** Receives what the user must still learn after the dialog has closed. */
  onWarnings: (warnings: string[]) => void;
}

export function Confirmation({ service, proposed, onClose, onWarnings }: ConfirmationProps): VNode {
  const id = useId();
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);

  const [seen] = useState(service);
  const [{ action, requestId }, setRequest] = useState({ action: proposed, requestId: crypto.randomUUID() });
  const renew = (action: Action) => setRequest({ action, requestId: crypto.randomUUID() });
  const [isBusy, setBusy] = useState(false);
  const [failure, setFailure] = useState<string>();
  const isOutdated = !isBusy && isStale(action, seen, service);
  const verb = VERBS[action.kind];

  async function submit(event: Event) {
    event.preventDefault();
    if (isBusy || isOutdated) return;
    setBusy(true);
    setFailure(undefined);
    try {
      onWarnings(await perform(api.deployments, action, { service: service.id, requestId }));
      dialog.current?.close();
    } catch (cause) {
      const error = ConnectError.from(cause);
      // A request whose answer was lost keeps its id, so that a second attempt does not apply it twice.
      if (!isTransient(error)) renew(action);
      if (dialog.current?.open) setFailure(error.rawMessage);
      else onWarnings([`${verb} failed: ${error.rawMessage}`]);
      setBusy(false);
    }
    refresh();
  }

  return (
    <dialog ref={dialog} class="card confirmation" aria-labelledby={id} onClose={onClose}>
      <form onSubmit={(event) => void submit(event)}>
        <h2 id={id}>
          {verb} {service.spec?.name}
        </h2>
        {action.kind === "scale" && (
          <label>
            Replicas
            <input
              type="number"
              required
              min={0}
              max={MAX_REPLICAS}
              readOnly={isBusy}
              defaultValue={seen.status?.desired}
              onFocus={(event) => event.currentTarget.select()}
              onInput={(event) => renew({ kind: "scale", replicas: event.currentTarget.value })}
            />
          </label>
        )}
        <p class="muted">{consequence(action, action.kind === "scale" ? service : seen)}</p>
        {action.kind === "scale" && Number(action.replicas) > 1 && service.scaleWarning !== "" && (
          <Notice tone="warn">{service.scaleWarning}</Notice>
        )}
        {action.kind === "promote" && <Judgement verdict={service.deployment?.verdict} />}
        {failure !== undefined && <Notice tone="bad">{failure}</Notice>}
        {isOutdated && (
          <Notice tone="warn">The deployment has changed since this dialog opened. Cancel to review it.</Notice>
        )}
        <div class="row end">
          <button type="button" onClick={() => dialog.current?.close()}>
            {isBusy ? "Close" : "Cancel"}
          </button>
          {/* Not `disabled`, which would drop the keyboard's focus. */}
          <button class="primary" aria-disabled={isBusy || isOutdated}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  );
}

function consequence(action: Action, service: Service): string {
  switch (action.kind) {
    case "scale": {
      const stops = parseFloat(action.replicas) === 0 ? " With 0, all its containers are stopped." : "";
      return `It has ${count(service.status?.desired ?? 0, "replica")} now.${stops}`;
    }
    case "restart":
      return "Its containers are replaced by its update strategy. The image's tag is resolved again, so they may run a newer image.";
    case "promote": {
      const { titles, current } = stages(service);
      return `Revision ${service.revision} goes on to its next step: ${titles[current + 1]?.toLowerCase() ?? "finish"}.`;
    }
    case "rollback": {
      const target = action.to
        ? `revision ${action.to.number} (${action.to.spec?.container?.image ?? "unknown image"})`
        : `the last revision that was in service and differs from revision ${service.revision}`;
      return `It returns to ${target}, with that revision's image digest, secrets and configs.`;
    }
  }
}

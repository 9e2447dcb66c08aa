// A page's part in an action: which one awaits confirmation, and the warnings of the last one.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { DialogHandlers } from "./confirmation";
import { Notice } from "./states";

interface Proposal<Action> {
  /** Set while its dialog is open. */
  proposed: Action | undefined;
  propose: (action: Action) => void;
  handlers: DialogHandlers;
  warnings: ComponentChildren;
}

export function useProposal<Action>(): Proposal<Action> {
  const [proposed, setProposed] = useState<Action>();
  const [warnings, setWarnings] = useState<string[]>([]);
  return {
    proposed,
    propose: setProposed,
    handlers: { onClose: () => setProposed(undefined), onWarnings: setWarnings },
    warnings: warnings.length > 0 && (
      <Notice tone="warn">
        <div class="row">
          {warnings.join("; ")}
          <button class="quiet end" onClick={() => setWarnings([])}>
            Dismiss
          </button>
        </div>
      </Notice>
    ),
  };
}

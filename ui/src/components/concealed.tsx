import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";

/** A value that may be a password, on a screen that may be shared. It is not in the page until it is asked for. */
export function Concealed({ name, children }: { name: string; children: ComponentChildren }): VNode {
  const [isShown, setShown] = useState(false);
  return (
    <>
      {isShown && children}{" "}
      <button
        type="button"
        class="small concealed"
        aria-label={`${isShown ? "Hide" : "Show"} ${name}`}
        onClick={() => setShown(!isShown)}
      >
        {isShown ? "Hide" : "Show"}
      </button>
    </>
  );
}

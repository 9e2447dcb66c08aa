import type { VNode } from "preact";

import { useParameter } from "../router";

export interface Filter {
  /** What the user has typed. */
  text: string;
  input: VNode;
  /** Whether each typed word occurs in one of the texts. */
  matches: (...texts: string[]) => boolean;
}

/** A search box. A second one on a page needs a `parameter` of its own. */
export function useFilter(label: string, parameter = "filter"): Filter {
  const [text, setText] = useParameter(parameter);
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  return {
    text,
    input: (
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
    ),
    matches: (...texts) => words.every((word) => texts.some((it) => it.toLowerCase().includes(word))),
  };
}

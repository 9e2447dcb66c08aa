import type { VNode } from "preact";

import { useParameter } from "../router";
import "./choice.css";

interface Option {
  id: string;
  label: string;
}

/** A choice that is kept in a parameter of the address. The first option is the default. */
export interface Choice<T extends Option = Option> {
  parameter: string;
  label: string;
  options: [T, ...T[]];
}

export function useChoice<T extends Option>({ parameter, options }: Choice<T>): T {
  const [chosen] = useParameter(parameter);
  return options.find(({ id }) => id === chosen) ?? options[0];
}

export function Picker({ choice }: { choice: Choice }): VNode {
  const chosen = useChoice(choice);
  const [, choose] = useParameter(choice.parameter);
  return (
    <div class="picker" role="group" aria-label={choice.label}>
      {choice.options.map(({ id, label }, index) => (
        <button key={id} aria-pressed={id === chosen.id} onClick={() => choose(index === 0 ? "" : id)}>
          {label}
        </button>
      ))}
    </div>
  );
}

import { useEffect, useRef, useState } from "preact/hooks";

const INTERVAL_MS = 200;

/** For data that arrives faster than it should be drawn: returns a counter, and a function that raises it soon. */
export function useBatches(): [batch: number, changed: () => void] {
  const [batch, setBatch] = useState(0);
  const timer = useRef<number | undefined>(undefined);
  useEffect(() => () => clearTimeout(timer.current), []);
  const changed = () => {
    timer.current ??= window.setTimeout(() => {
      timer.current = undefined;
      setBatch((before) => before + 1);
    }, INTERVAL_MS);
  };
  return [batch, changed];
}

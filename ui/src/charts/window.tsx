// How far a page looks back.

import type { VNode } from "preact";

import { Picker, useChoice, type Choice } from "./choice";

export interface TimeWindow {
  id: string;
  label: string;
  seconds: number;
  refreshMs: number;
}

const WINDOWS: Choice<TimeWindow> = {
  parameter: "window",
  label: "Time window",
  options: [
    { id: "5m", label: "5 min", seconds: 300, refreshMs: 3000 },
    { id: "15m", label: "15 min", seconds: 900, refreshMs: 5000 },
    { id: "1h", label: "1 h", seconds: 3600, refreshMs: 10_000 },
    { id: "6h", label: "6 h", seconds: 21_600, refreshMs: 30_000 },
    { id: "24h", label: "24 h", seconds: 86_400, refreshMs: 30_000 },
  ],
};

export function useWindow(): TimeWindow {
  return useChoice(WINDOWS);
}

export function WindowPicker(): VNode {
  return <Picker choice={WINDOWS} />;
}

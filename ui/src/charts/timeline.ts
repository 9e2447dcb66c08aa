// The time axis that all charts of a page share. Times are seconds since the Unix epoch.

import { HistoryGapCause, type GetHistoryResponse, type HistoryGap } from "#proto/history";
import { seconds } from "../format";

export interface Span {
  from: number;
  to: number;
}

export interface Gap extends Span {
  /** A word or two, for a read-out. */
  label: string;
  sentence: string;
}

/** Something that happened at one moment. */
export interface Mark {
  time: number;
  text: string;
  /** Such a mark is solid and red; others are dashed. */
  isIncident?: boolean;
}

export interface Timeline extends Span {
  step: number;
  gaps: Gap[];
}

/** Formats the local time of day, like "09:05:30". */
export function clock(time: number): string {
  return new Date(time * 1000).toTimeString().slice(0, 8);
}

function explain(gap: HistoryGap, start: number): Gap {
  const [from, to] = [gap.from ? seconds(gap.from) : 0, gap.to ? seconds(gap.to) : 0];
  const because = (label: string, sentence: string) => ({ from, to, label, sentence });
  const period = from > start ? `from ${clock(from)} to ${clock(to)}` : `before ${clock(to)}`;
  switch (gap.cause) {
    case HistoryGapCause.CLUSTER_CREATED:
      return because("no data", `The cluster was created at ${clock(to)}.`);
    case HistoryGapCause.LEADER_CHANGED:
      return because("no data", `No data ${period}: ${gap.message}.`);
    default:
      return because("incomplete", `Incomplete ${period}: ${gap.message}.`);
  }
}

export function timelineOf(history: GetHistoryResponse): Timeline {
  const [from, step] = [history.start ? seconds(history.start) : 0, history.step ? seconds(history.step) : 1];
  return { from, to: from + history.steps * step, step, gaps: history.gaps.map((gap) => explain(gap, from)) };
}

/** Divides a timeline at the multiples of `length`, so that a column keeps its contents as the window moves on. */
export function divide({ from, to }: Span, length: number): Span[] {
  const first = Math.floor(from / length);
  return Array.from({ length: Math.ceil(to / length) - first }, (_, index) => ({
    from: Math.max(from, (first + index) * length),
    to: Math.min(to, (first + index + 1) * length),
  }));
}

export function contains({ from, to }: Span, time: number): boolean {
  return from <= time && time < to;
}

export function middle({ from, to }: Span): number {
  return (from + to) / 2;
}

/** Returns the marks within a span, each with its time of day in its text. */
export function marksIn(span: Span, marks: readonly Mark[] = []): Mark[] {
  return marks
    .filter(({ time }) => contains(span, time))
    .map((it) => ({ ...it, text: `${clock(it.time)} ${it.text}` }));
}

// What time charts and heatmaps share: the card, the gaps, and a cursor that moves in all charts of a page at once.

import { createContext, type ComponentChildren, type VNode } from "preact";
import { useContext, useEffect, useId } from "preact/hooks";

import { Store, useStore } from "../store";
import "./chart.css";
import type { HistoryQuery } from "./history";
import { INSET, Plot, type Drawing, type Line } from "./plot";
import { clock, contains, marksIn, middle, type Mark, type Span, type Timeline } from "./timeline";

/** The time that the user points at. */
const cursor = new Store<number | undefined>(undefined);

/** The marks that all charts within it draw. */
export const MarksContext = createContext<readonly Mark[]>([]);

export function markClass({ isIncident }: Mark): string {
  return isIncident ? "chart-mark chart-incident" : "chart-mark";
}

export interface Reading {
  label: string;
  value: string;
  line?: Line;
}

export interface ChartContent {
  timeline: Timeline;
  drawing: Drawing;
  /** The positions of the cursor. */
  columns: Span[];
  /** Returns the figures of a column; without one, those to show while there is no cursor. */
  read: (column?: number) => Reading[];
  /** Stands in for the picture. */
  description: string;
  legend?: ComponentChildren;
}

export interface PanelProps {
  history: HistoryQuery;
}

export interface ChartProps extends PanelProps {
  title: string;
  /** What is measured. */
  hint?: string;
  /** Shown if nothing was measured in the window, with the command that would change that. */
  empty: string;
  command?: string;
}

export function Chart({
  history,
  title,
  hint,
  empty,
  command,
  content,
}: ChartProps & { content?: ChartContent }): VNode {
  return (
    <figure class="chart card" aria-label={title} aria-busy={!history.data && !history.error}>
      <figcaption>
        <strong>{title}</strong>
        <span class="muted small truncate">{hint}</span>
        {content?.legend}
      </figcaption>
      {content ? (
        <Body title={title} {...content} />
      ) : (
        <div class="empty small">
          {history.data ? empty : history.error && "Not available"}
          {history.data && command && <code>{command}</code>}
        </div>
      )}
    </figure>
  );
}

type BodyProps = ChartContent & Pick<ChartProps, "title">;

function Body({ title, timeline, drawing, columns, read, description }: BodyProps): VNode {
  const id = useId();
  const marks = useContext(MarksContext);
  const time = useStore(cursor);
  const release = () => cursor.set(undefined);
  // An element that is removed gets no event for the pointer or the focus that it loses.
  useEffect(() => release, []);

  const last = columns.length - 1;
  const column = time === undefined ? undefined : columns.find((span) => contains(span, time));
  const index = column ? columns.indexOf(column) : last;
  const gap = column && timeline.gaps.find(({ from, to }) => from <= column.from && column.to <= to);
  const when = column && `${clock(column.from)}${gap ? `, ${gap.label}` : ""}`;
  const readings = read(column && index);
  const length = timeline.to - timeline.from;
  const place = ({ from, to }: Span) => ({
    left: `${(100 * Math.max(0, from - timeline.from)) / length}%`,
    right: `${(100 * Math.max(0, timeline.to - to)) / length}%`,
  });

  function point(event: PointerEvent & { currentTarget: HTMLElement }) {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    cursor.set(timeline.from + ((event.clientX - left) / width) * length);
  }

  function press(event: KeyboardEvent) {
    if (event.key === "Escape") release();
    const moves = {
      ArrowLeft: -1,
      ArrowDown: -1,
      ArrowRight: 1,
      ArrowUp: 1,
      PageDown: -10,
      PageUp: 10,
      Home: -last,
      End: last,
    };
    const move = new Map(Object.entries(moves)).get(event.key);
    if (move === undefined || event.altKey || event.metaKey) return;
    event.preventDefault();
    const target = columns[Math.max(0, Math.min(index + move, last))];
    cursor.set(target && middle(target));
  }

  return (
    <>
      <div class="chart-readout">
        {readings.map(({ label, value, line }) => (
          <span key={label}>
            {line && <i style={{ borderTop: `2px ${line.stroke ?? "solid"} var(${line.color})` }} />}
            <strong>{value}</strong> {label}
          </span>
        ))}
      </div>
      <div class="chart-plot">
        <Plot timeline={timeline} drawing={drawing} />
        <div
          class="chart-area"
          style={{ inset: `${INSET.top}px ${INSET.right}px ${INSET.bottom}px ${INSET.left}px` }}
          role="slider"
          tabIndex={0}
          aria-label={`${title} over time`}
          aria-describedby={id}
          aria-valuemin={0}
          aria-valuemax={last}
          aria-valuenow={index}
          aria-valuetext={[when, ...readings.map(({ label, value }) => `${value} ${label}`)].filter(Boolean).join(", ")}
          onPointerDown={point}
          onPointerMove={point}
          onPointerLeave={(event) => {
            if (event.pointerType === "mouse") release();
          }}
          onKeyDown={press}
          onBlur={release}
        >
          {timeline.gaps.map((span) => (
            <div key={span.sentence} class="chart-hatch" style={place(span)} title={span.sentence} />
          ))}
          {marksIn(timeline, marks).map((mark) => (
            <div
              key={mark.text}
              class={markClass(mark)}
              style={{ left: place({ from: mark.time, to: mark.time }).left }}
              title={mark.text}
            />
          ))}
          {column && (
            <div class="chart-cursor" style={place(column)}>
              <span style={{ translate: `${(-100 * index) / last}%` }}>{when}</span>
            </div>
          )}
        </div>
      </div>
      <p id={id} hidden>
        {description}
      </p>
    </>
  );
}

// The canvas of a chart: a uPlot that follows its data, its width and the colour scheme.

import type { VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

import { isolated, plotted } from "./series";
import { clock, divide, middle, type Timeline } from "./timeline";
import { useWidth } from "./width";

/** Room for the axes in pixels. It is fixed, so that the times of charts line up. */
export const INSET = { top: 8, right: 4, bottom: 22, left: 56 };

const DASHES = { solid: [], dashed: [5, 3], dotted: [1.5, 2] };

export interface Line {
  label: string;
  /** A custom property, like `--series-1`. */
  color: string;
  /** Tells lines that cross apart without their colours. */
  stroke?: keyof typeof DASHES;
  /** One for each step. */
  values: readonly number[];
}

export interface Drawing {
  range: [number, number];
  ticks: number[];
  tickLabel: (value: number) => string;
  lines: Line[];
  /** Paints over the grid. */
  paint?: (plot: uPlot) => void;
}

type PlotProps = Drawing & { timeline: Timeline };

/** Returns a custom property's value: a canvas cannot refer to it. */
export function token(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(name);
}

function fade({ ctx, bbox }: uPlot, color: string): CanvasGradient {
  const gradient = ctx.createLinearGradient(0, bbox.top, 0, bbox.top + bbox.height);
  gradient.addColorStop(0, `color-mix(in srgb, ${color} 20%, transparent)`);
  gradient.addColorStop(1, `color-mix(in srgb, ${color} 2%, transparent)`);
  return gradient;
}

/** The options read `props` at each redraw, so one uPlot serves all later data. */
function options(props: () => PlotProps): Omit<uPlot.Options, "width" | "height"> {
  const axis = { font: `11px ${token("--sans")}`, stroke: () => token("--muted"), ticks: { show: false }, gap: 7 };
  const timeLabel = (plot: uPlot, time: number) =>
    // The edge of the canvas would cut a label off.
    INSET.left + plot.valToPos(time, "x") > plot.width - 17 ? "" : clock(time).slice(0, 5);
  return {
    padding: [INSET.top, INSET.right, 0, 0],
    legend: { show: false },
    cursor: { show: false },
    scales: {
      x: { range: () => [props().timeline.from, props().timeline.to] },
      y: { range: () => props().range },
    },
    axes: [
      {
        ...axis,
        size: INSET.bottom,
        space: 44,
        incrs: [1, 2, 5, 10, 15, 30, 60, 120, 240, 360, 720].map((minutes) => minutes * 60),
        grid: { show: false },
        values: (plot, times) => times.map((time) => timeLabel(plot, time)),
      },
      {
        ...axis,
        size: INSET.left,
        grid: { stroke: () => token("--border"), width: 1 },
        splits: () => props().ticks,
        values: (_, ticks) => ticks.map((tick) => props().tickLabel(tick)),
      },
    ],
    series: [
      {},
      ...props().lines.map(({ color, stroke = "solid" }, index): uPlot.Series => ({
        width: 1.5,
        pxAlign: false,
        dash: DASHES[stroke].map((length) => length * uPlot.pxRatio),
        stroke: () => token(color),
        fill: (plot) => fade(plot, token(color)),
        points: {
          show: false,
          size: 5,
          fill: () => token(color),
          filter: () => isolated(props().lines[index]?.values ?? []),
        },
      })),
    ],
    hooks: { draw: [(plot) => props().paint?.(plot)] },
  };
}

export function Plot({ timeline, drawing }: { timeline: Timeline; drawing: Drawing }): VNode {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const latest = useRef({ ...drawing, timeline });
  latest.current = { ...drawing, timeline };
  const width = useWidth(element);
  const colors = drawing.lines.map(({ color }) => color).join();

  useLayoutEffect(() => {
    if (element.current === null) return;
    const size = { width: element.current.clientWidth, height: element.current.clientHeight };
    const created = new uPlot({ ...options(() => latest.current), ...size }, columns(latest.current), element.current);
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    const redraw = () => created.redraw();
    scheme.addEventListener("change", redraw);
    plot.current = created;
    return () => {
      scheme.removeEventListener("change", redraw);
      created.destroy();
    };
  }, [colors]);
  useLayoutEffect(() => plot.current?.setData(columns(latest.current)), [timeline, drawing]);
  useLayoutEffect(() => {
    if (width > 0 && width !== plot.current?.width) plot.current?.setSize({ width, height: plot.current.height });
  }, [width]);

  return <div class="chart-canvas" ref={element} aria-hidden="true" />;
}

function columns({ timeline, lines }: PlotProps): uPlot.AlignedData {
  return [divide(timeline, timeline.step).map(middle), ...lines.map(({ values }) => plotted(values))];
}

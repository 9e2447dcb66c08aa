// The picture of a service map. Edges are SVG; vertices and labels lie over them as HTML, which can shorten text.

import type { Point } from "@dagrejs/dagre";
import type { VNode } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { useWidth } from "../charts/width";
import { Status } from "../components/states";
import { currentFault, ends, traffic, type Edge, type Vertex } from "./graph";
import { arrange, ARROW, linkKey, NARROW, WIDE, type Size } from "./layout";

/** Below this width in pixels, traffic flows downwards. */
const MIN_WIDE = 640;
const MARGIN = 16;
/** The width in pixels of the edges that lead to a culprit. No traffic makes an edge that wide. */
const PATH_WIDTH = 5;
/** A map that must shrink more than this to fit can be enlarged, and then scrolls. */
const LEGIBLE_SCALE = 0.75;

const sized = ({ width, height }: Size, scale = 1) => ({ width: `${width * scale}px`, height: `${height * scale}px` });
const placed = ({ x, y }: Point) => ({ left: `${x}px`, top: `${y}px` });

export function VertexBox({ vertex, size = WIDE.vertex }: { vertex: Vertex; size?: Size }): VNode {
  const { name, detail, href, tone, replicas, findings, isCulprit } = vertex;
  return (
    <a
      class={`map-vertex ${tone ?? "map-peer"} ${isCulprit ? "map-culprit" : ""}`}
      style={sized(size)}
      href={href}
      data-name={name}
      title={[`${name}: ${detail}`, ...findings].join("\n")}
    >
      <span class="map-name">
        <strong class="truncate">{name}</strong> {replicas}
      </span>
      {tone ? (
        <Status tone={tone}>
          <span class="truncate">{detail}</span>
        </Status>
      ) : (
        <span class="truncate">{detail}</span>
      )}
      {isCulprit && <span class="badge">culprit</span>}
      {!isCulprit && findings.length > 0 && (
        <span class="badge warn">
          {findings.length} <span class="minor">{findings.length === 1 ? "finding" : "findings"}</span>
        </span>
      )}
    </a>
  );
}

/** `edges` must not be empty. */
export function Diagram({ edges }: { edges: Edge[] }): VNode {
  const frame = useRef<HTMLDivElement>(null);
  const width = useWidth(frame);
  const shape = (width || innerWidth) < MIN_WIDE ? NARROW : WIDE;
  const links = edges.map(({ figures }) => figures);
  const layout = useMemo(() => arrange(links, shape), [links.map(linkKey).sort().join(), shape]);
  const fitting = width === 0 ? 1 : Math.min((width - 2 * MARGIN) / layout.width, 1);
  const mayEnlarge = fitting < LEGIBLE_SCALE;
  const [isEnlarged, setEnlarged] = useState(false);
  const scale = mayEnlarge && isEnlarged ? 1 : fitting;
  useLayoutEffect(() => {
    // A map that scrolls opens at its worst edge.
    const worst = links[0] && layout.routes.get(linkKey(links[0]));
    if (worst) frame.current?.scrollTo(MARGIN + worst.label.x * scale - width / 2, 0);
  }, [shape, width, isEnlarged]);

  const vertices = new Map([...ends(edges)].map((vertex) => [vertex.id, vertex]));
  const [pointed, setPointed] = useState("");
  const routed = edges.toReversed().flatMap((edge) => {
    const key = linkKey(edge.figures);
    const route = layout.routes.get(key);
    const marked = edge.source.id === pointed || edge.target.id === pointed;
    return route
      ? [
          {
            ...edge,
            ...route,
            key,
            look: marked && edge.tone === "ok" ? "busy" : edge.tone,
            faded: vertices.has(pointed) && !marked,
          },
        ]
      : [];
  });

  const picture = (
    <div
      class="map-frame"
      ref={frame}
      style={{ paddingInline: `${MARGIN}px` }}
      role="group"
      aria-label="Diagram"
      tabIndex={0}
    >
      <div class="map-extent" style={sized(layout, scale)}>
        <div class={shape.vertical ? "map-sheet map-vertical" : "map-sheet"} style={{ scale: String(scale) }}>
          <svg width={layout.width} height={layout.height} aria-hidden="true">
            {["ok", "busy", "warn", "bad", "idle"].map((tone) => (
              <marker
                key={tone}
                id={`map-arrow-${tone}`}
                class={tone}
                orient="auto"
                markerUnits="userSpaceOnUse"
                overflow="visible"
              >
                <path d={`M-1,-4.5 L${ARROW - 1},0 L-1,4.5 Z`} />
              </marker>
            ))}
            {routed.map(({ key, path, look, faded, figures, leadsToCulprit }) => (
              <path
                key={key}
                class={`map-line ${look}`}
                d={path}
                opacity={faded ? 0.25 : 1}
                stroke-width={leadsToCulprit ? PATH_WIDTH : Math.min(1.4 + 0.8 * Math.log10(1 + figures.rate), 3)}
                marker-end={`url(#map-arrow-${look})`}
              />
            ))}
          </svg>
          {[...layout.vertices].map(([id, centre]) => {
            const vertex = vertices.get(id);
            const [enter, leave] = [() => setPointed(id), () => setPointed("")];
            return (
              <div
                key={id}
                style={placed(centre)}
                onPointerEnter={enter}
                onPointerLeave={leave}
                onFocusIn={enter}
                onFocusOut={leave}
              >
                {vertex && <VertexBox vertex={vertex} size={shape.vertex} />}
              </div>
            );
          })}
          {routed.map(({ key, label, look, source, target, figures, leadsToCulprit }) => (
            <div
              key={key}
              class={`map-edge ${look}`}
              style={placed(label)}
              data-from={source.name}
              data-to={target.name}
              title={`${source.name} → ${target.name}`}
            >
              <span class="visually-hidden">{`${source.name} to ${target.name}${leadsToCulprit ? ", towards the culprit" : ""}: `}</span>
              {traffic(figures).join(shape.vertical ? "\n" : " · ")}
              <strong>{currentFault(figures).replace(" %", "\u00a0%")}</strong>
            </div>
          ))}
        </div>
      </div>
    </div>
  );
  return (
    <>
      {mayEnlarge && (
        <button class="map-zoom small" onClick={() => setEnlarged(!isEnlarged)}>
          {isEnlarged ? "Fit" : "Enlarge"}
        </button>
      )}
      {picture}
    </>
  );
}

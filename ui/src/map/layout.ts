// Where the vertices and edges of a map go. It takes no figures, so a map moves only when its edges come or go.
//
// dagre assigns ranks and lanes from left to right. A vertical map is the same with x and y exchanged.

import { Graph, layout, type EdgeLabel, type GraphLabel, type NodeLabel, type Point } from "@dagrejs/dagre";

export interface Size {
  width: number;
  height: number;
}

/** The direction of traffic, and sizes in pixels. */
export interface Shape {
  vertical: boolean;
  vertex: Size;
  label: Size;
  /** Between the vertices of a rank. */
  spacing: number;
}

export const WIDE: Shape = {
  vertical: false,
  vertex: { width: 148, height: 50 },
  label: { width: 96, height: 34 },
  spacing: 24,
};
export const NARROW: Shape = {
  vertical: true,
  vertex: { width: 116, height: 50 },
  label: { width: 56, height: 64 },
  spacing: 8,
};

/** Between a vertex and the label of its edge to itself. */
const LOOP = 18;
/** The length of an arrowhead, for which a path leaves room. */
export const ARROW = 8;
/** About as many links are laid out in all attempts together. */
const EFFORT = 72;

export interface Link {
  from: string;
  to: string;
}

export interface Route {
  /** SVG path data. */
  path: string;
  label: Point;
}

export interface Layout extends Size {
  /** Centres by id, in reading order. */
  vertices: Map<string, Point>;
  /** By `linkKey`. */
  routes: Map<string, Route>;
}

export function linkKey({ from, to }: Link): string {
  return JSON.stringify([from, to]);
}

/** A link on its way through the ranks between its ends. */
interface Lane extends Link {
  via: Point[];
  label: Point;
}

function pointOf({ x = 0, y = 0 }: Partial<Point> = {}): Point {
  return { x, y };
}

/** Returns the points of Bézier curves through `points` that are level at both ends and never overshoot. */
function smooth(points: Point[]): Point[] {
  const slope = (a?: Point, b?: Point) => (a && b ? (b.y - a.y) / (b.x - a.x) : 0);
  const tangent = (index: number) => {
    const [before, after] = [slope(points[index - 1], points[index]), slope(points[index], points[index + 1])];
    return before * after > 0 ? Math.sign(before) * 1.6 * Math.min(Math.abs(before), Math.abs(after)) : 0;
  };
  return points.flatMap((to, index) => {
    const from = points[index - 1];
    if (from === undefined) return [to];
    const reach = (to.x - from.x) * 0.45;
    return [
      { x: from.x + reach, y: from.y + reach * tangent(index - 1) },
      { x: to.x - reach, y: to.y - reach * tangent(index) },
      to,
    ];
  });
}

/** Returns where a lane meets a vertex. Those on one side are spread out in an order in which they do not cross. */
function port(lane: Lane, lanes: Lane[], id: string, centre: Point, box: Size): Point {
  const next = ({ from, via }: Lane) => pointOf(via.at(from === id ? 0 : -1));
  const side = (other: Lane) => Math.sign(next(other).x - centre.x);
  const neighbours = lanes
    .filter((other) => (other.from === id || other.to === id) && side(other) === side(lane))
    .sort((a, b) => next(a).y - next(b).y);
  return {
    x: centre.x + side(lane) * (box.width / 2 + (lane.to === id ? ARROW : 0)),
    y: centre.y + box.height * ((neighbours.indexOf(lane) + 1) / (neighbours.length + 1) - 0.5),
  };
}

/** The cost is how far all lanes move sideways, which is also what makes them cross. */
function attempt(all: readonly Link[], shape: Shape): Layout & { cost: number } {
  const { vertical, spacing } = shape;
  const turn = ({ x, y }: Point) => (vertical ? { x: y, y: x } : { x, y });
  const turnSize = ({ width = 0, height = 0 }: Partial<Size>) =>
    vertical ? { width: height, height: width } : { width, height };
  const [box, label] = [turnSize(shape.vertex), turnSize(shape.label)];
  const links = all.filter(({ from, to }) => from !== to);
  const loops = all.filter(({ from, to }) => from === to).map(({ from }) => from);
  const ids = [...new Set(all.flatMap(({ from, to }) => [from, to]))];
  // dagre keeps names as the keys of objects, where "constructor" is taken.
  const name = (id: string) => `v${ids.indexOf(id)}`;

  const graph = new Graph<GraphLabel, NodeLabel, EdgeLabel>();
  graph.setGraph({ rankdir: "LR", ranksep: 52, nodesep: spacing, edgesep: spacing / 4 });
  const withLoop = { width: Math.max(box.width, label.width), height: box.height + 2 * (LOOP + label.height) };
  for (const id of ids) graph.setNode(name(id), { ...(loops.includes(id) ? withLoop : box) });
  for (const { from, to } of links) graph.setEdge(name(from), name(to), { ...label, labelpos: "c" });
  layout(graph);

  const centre = (id: string) => pointOf(graph.node(name(id)));
  const lanes = links.map(({ from, to }): Lane => {
    const edge = graph.edge(name(from), name(to));
    const half = (Math.sign(centre(to).x - centre(from).x) * box.width) / 2;
    // Ranks of labels and of vertices alternate. A lane is level while it passes vertices.
    const via = (edge.points ?? [])
      .slice(1, -1)
      .flatMap(({ x, y }, rank) => (rank % 2 === 0 ? [x] : [x - half, x + half]).map((x) => ({ x, y })));
    return { from, to, via, label: pointOf(edge) };
  });

  const routes = new Map<string, Route>();
  const route = (link: Link, curve: Point[], at: Point) => {
    const points = curve.map(turn).map(({ x, y }) => `${x.toFixed(1)},${y.toFixed(1)}`);
    routes.set(linkKey(link), { path: `M${points.join(" ").replace(" ", " C")}`, label: turn(at) });
  };
  let cost = 0;
  for (const lane of lanes) {
    const end = (id: string) => port(lane, lanes, id, centre(id), box);
    const points = [end(lane.from), ...lane.via, end(lane.to)];
    route(lane, smooth(points), lane.label);
    cost += points.reduce((sum, { y }, index) => sum + Math.abs(y - (points[index - 1]?.y ?? y)), 0);
  }
  for (const id of loops) {
    const above = (dx: number, dy: number) => ({ x: centre(id).x + dx, y: centre(id).y - box.height / 2 - dy });
    const [dx, dy] = [box.width / 5, LOOP + label.height / 2];
    route(
      { from: id, to: id },
      [above(dx, 0), above(dx, 1.3 * dy), above(-dx, 1.3 * dy), above(-dx, ARROW)],
      above(0, dy),
    );
  }

  const inOrder = ids.toSorted((a, b) => centre(a).x - centre(b).x || centre(a).y - centre(b).y);
  return { ...turnSize(graph.graph()), vertices: new Map(inOrder.map((id) => [id, turn(centre(id))])), routes, cost };
}

/** dagre's result depends much on the order of its input, so this takes the best of a few. `links` must not be empty. */
export function arrange(links: readonly Link[], shape: Shape): Layout {
  const sorted = links.toSorted((a, b) => (linkKey(a) < linkKey(b) ? -1 : 1));
  const attempts = Math.min(sorted.length, Math.floor(EFFORT / sorted.length) || 1);
  return Array.from({ length: attempts }, (_, index) => Math.floor((index * sorted.length) / attempts))
    .map((first) => attempt([...sorted.slice(first), ...sorted.slice(0, first)], shape))
    .reduce((best, next) => (next.cost < best.cost ? next : best));
}

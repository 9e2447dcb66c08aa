// What a service map says, and which part of it is drawn.

import { create } from "@bufbuild/protobuf";

import { Severity } from "#proto/fault";
import type { ServiceFindings } from "#proto/findings";
import {
  DurationSummarySchema,
  MapVertexKind,
  type GetServiceMapResponse,
  type MapEdge,
  type MapVertex,
} from "#proto/history";
import type { Service } from "#proto/service";
import type { Tone } from "../components/states";
import { failedPercent } from "../faults";
import { bytes, duration, percent, rate } from "../format";
import { resolve, type Place } from "../names";
import type { Outages } from "../outages";
import { servicePath } from "../paths";

/** More cannot be read, and the time for the layout grows faster than the map. */
export const LIMITS = { vertices: 24, edges: 40, unconnected: 16 };
const SEVERITY: Record<Tone, number> = { bad: 2, warn: 1, busy: 0, ok: 0, idle: 0 };
const SPECIAL_PEERS = new Map([
  ["external", "unnamed addresses"],
  ["localhost", "loopback"],
  ["other", "further peers"],
]);

export interface Vertex {
  id: string;
  name: string;
  detail: string;
  href?: string;
  /** Only the stack's own services have these two. */
  tone?: Tone;
  replicas?: string;
  isCulprit: boolean;
  /** The messages of its ongoing findings. */
  findings: string[];
}

export interface Edge {
  source: Vertex;
  target: Vertex;
  tone: Tone;
  leadsToCulprit: boolean;
  figures: MapEdge;
}

export interface ServiceGraph {
  /** Both are sorted with the worst first. */
  edges: Edge[];
  unconnected: Vertex[];
}

/** What the rest of the API knows about the stack. */
export interface Members {
  services: readonly Service[];
  findings: readonly ServiceFindings[];
  jobs: readonly string[];
  outages: Outages;
}

/** A host outside the cluster counts as a peer within the stack `own`, as in a cause. */
function placeOf({ kind, stack, name }: MapVertex, own: string): Place {
  return resolve(kind === MapVertexKind.FOREIGN_SERVICE ? stack : own, name);
}

function describer(members: Members, own: string): (vertex: MapVertex) => Vertex {
  const services = new Map(members.services.map((service) => [service.spec?.name, service]));
  const findings = new Map(members.findings.map((service) => [service.name, service.findings]));
  return (vertex) => {
    const { id, kind, name, stack } = vertex;
    const isCulprit = kind !== MapVertexKind.INGRESS && members.outages.isCulprit(placeOf(vertex, own));
    const plain = (detail: string, href?: string) => ({ id, name, detail, href, isCulprit, findings: [] });
    if (kind === MapVertexKind.INGRESS) return plain("HTTP requests", "/ingresses");
    if (kind === MapVertexKind.FOREIGN_SERVICE) return plain(`in stack ${stack}`, servicePath(stack, name));
    if (kind !== MapVertexKind.SERVICE) return plain(SPECIAL_PEERS.get(name) ?? "outside the cluster");
    const service = services.get(name);
    if (service === undefined) return members.jobs.includes(name) ? plain("job", "/jobs") : plain("service");
    const { label, tone } = members.outages.stateOfService(service);
    return {
      ...plain(label, servicePath(stack, name)),
      replicas: service.status && `${service.status.ready}/${service.status.desired}`,
      tone,
      findings: (findings.get(name) ?? []).filter(({ overFor }) => !overFor).map(({ message }) => message),
    };
  };
}

function toneOf({ fault, idle }: MapEdge): Tone {
  const isSerious = fault !== undefined && fault.severity >= Severity.WARNING;
  if (fault?.failedShare !== undefined) return isSerious ? "bad" : "warn";
  if (isSerious) return "warn";
  return idle ? "idle" : "ok";
}

function severity({ tone = "idle", findings }: Vertex): number {
  return Math.max(SEVERITY[tone], Math.min(findings.length, 1));
}

/** Rates take no part in the order: they change all the time, and the drawn part would change with them. */
function worstFirst(a: Edge, b: Edge): number {
  const by = (rank: (edge: Edge) => number) => rank(b) - rank(a);
  return (
    by(({ leadsToCulprit }) => Number(leadsToCulprit)) ||
    by(({ tone }) => SEVERITY[tone]) ||
    by(({ source, target }) => Math.max(severity(source), severity(target))) ||
    by(({ figures }) => Number(!figures.idle)) ||
    by(({ target }) => Number(target.tone !== undefined))
  );
}

/** Returns an edge with the figures of its requests, if it has any. A failed connect counts as a failed request. */
export function withRequests(edge: MapEdge): MapEdge {
  if (!edge.requests) return edge;
  const { count, failures, perSecond, p50Seconds: p50, p99Seconds: p99 } = edge.requests;
  const unconnected = edge.rate * edge.failureShare;
  const rate = perSecond + unconnected;
  return {
    ...edge,
    rate,
    failureShare: ((perSecond * Number(failures)) / Number(count) + unconnected) / rate,
    failures: { ...edge.failures, failed: failures },
    times: p50 && p99 ? create(DurationSummarySchema, { count, p50, p99 }) : undefined,
  };
}

export function graphOf(map: GetServiceMapResponse, members: Members, stack = ""): ServiceGraph {
  const vertices = new Map(map.vertices.map(describer(members, stack)).map((vertex) => [vertex.id, vertex]));
  const places = new Map(map.vertices.map((vertex) => [vertex.id, placeOf(vertex, stack)]));
  const edges = map.edges.map(withRequests).flatMap((figures): Edge[] => {
    const [source, target] = [vertices.get(figures.from), vertices.get(figures.to)];
    const [client, server] = [places.get(figures.from), places.get(figures.to)];
    if (!source || !target || !client || !server) return [];
    const leadsToCulprit = members.outages.leadsToCulprit(client, server);
    const tone = toneOf(figures);
    return [{ source, target, figures, leadsToCulprit, tone: leadsToCulprit && tone !== "bad" ? "warn" : tone }];
  });
  const connected = ends(edges);
  const unconnected = [...vertices.values()].filter((vertex) => vertex.tone && !connected.has(vertex));
  return { edges: edges.sort(worstFirst), unconnected: unconnected.sort((a, b) => severity(b) - severity(a)) };
}

export function ends(edges: readonly Edge[]): Set<Vertex> {
  return new Set(edges.flatMap(({ source, target }) => [source, target]));
}

/** Returns the worst part of a graph that is within `LIMITS`. */
export function capped(graph: ServiceGraph): ServiceGraph {
  const edges: Edge[] = [];
  const vertices = new Set<Vertex>();
  for (const edge of graph.edges) {
    if (edges.length === LIMITS.edges) break;
    const added = [edge.source, edge.target].filter((vertex) => !vertices.has(vertex));
    if (vertices.size + added.length > LIMITS.vertices) continue;
    for (const vertex of added) vertices.add(vertex);
    edges.push(edge);
  }
  return { edges, unconnected: graph.unconnected.slice(0, LIMITS.unconnected) };
}

/** Describes an edge's use, like "12/s" and "85 µs". A stream has bytes, but no rate. */
export function traffic(edge: MapEdge): string[] {
  if (edge.idle) return ["idle"];
  if (edge.rate === 0) return [`${bytes(edge.sentBytesRate + edge.receivedBytesRate)}/s`];
  return edge.times ? [rate(edge.rate), duration(edge.times.p50)] : [rate(edge.rate)];
}

/** Names how an edge has failed in the window: by the cause if there is only one, like "refused". */
function failureWord(edge: MapEdge): string {
  const causes = Object.keys(edge.failures).filter((cause) => edge.failures[cause] !== 0n);
  return causes.length === 1 ? causes.join() : "failed";
}

/** Describes what is wrong with an edge now, like "100 % refused" or "slow". Empty if it has no fault. */
export function currentFault(edge: MapEdge): string {
  if (!edge.fault) return "";
  const { failedShare, isRejecting } = edge.fault;
  if (failedShare === undefined) return "slow";
  return `${failedPercent(failedShare)} ${isRejecting ? "rejected" : failureWord(edge)}`;
}

/** Describes an edge's failures in the whole window, like "20 % refused". Empty if it had none. */
export function failures(edge: MapEdge): string {
  return edge.failureShare > 0 ? `${percent(edge.failureShare)} ${failureWord(edge)}` : "";
}

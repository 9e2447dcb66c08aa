// Groups the leader's problems into outages, and says what they mean for each service.
//
// One outage makes a problem for each service on its way, all with the same culprit. Nothing is judged here: what fails,
// and how badly, is as the problems say.

import type { Container } from "#proto/container";
import { Severity } from "#proto/fault";
import { CauseKind, type RootCause } from "#proto/findings";
import type { Problem } from "#proto/problem";
import type { Service } from "#proto/service";
import { severityTone } from "./faults";
import { idOf, nameOf, resolve, type Place } from "./names";
import { containerState, hasEnded, rank, serviceState, type State } from "./status";

export interface Outage {
  /** The qualified name of the culprit, which may also be a host outside the cluster. */
  id: string;
  /** That of the service nearest to the users, without its other causes. Its names are relative to `stack`. */
  cause: RootCause;
  stack: string;
  /** All services on the ways to the culprit, and the culprit. */
  members: Place[];
  /** The problems that it explains, and those of the culprit itself. */
  problems: Problem[];
  /** Empty until it is recorded. */
  incident: string;
}

/** Whether clients or dependent services suffer from a problem. Others, like a slow start, may have a cause too. */
function isOfOutage(problem: Problem): boolean {
  return (problem.kind === "requests_failing" && !isUsual(problem)) || problem.incident !== "";
}

/** Whether it has no onset, and is not critical: some requests have always failed. */
function isUsual({ cause, severity }: Problem): boolean {
  return cause !== undefined && cause.since === undefined && severity < Severity.CRITICAL;
}

/** How the requests of a problem's service do. `undefined` if the problem is about something else. */
function requestState(problem: Problem): State | undefined {
  const { kind, cause } = problem;
  if (kind === "requests_failing") {
    return {
      label: cause?.kind === CauseKind.REJECTIONS ? "rejecting" : "failing",
      tone: isUsual(problem) ? "warn" : "bad",
    };
  }
  if (kind !== "incident") return undefined;
  return { label: cause?.meanSeconds === undefined ? "impaired" : "slow", tone: "warn" };
}

function worse(one: State, other: State | undefined): State {
  return other && rank(other) < rank(one) ? other : one;
}

/** What the problems of one moment mean. */
export class Outages {
  /** Worst first. */
  readonly all: Outage[];
  readonly #byCulprit = new Map<string, Outage>();
  /** By the qualified name of the service. */
  readonly #requests = new Map<string, State & Place>();
  /** The calls on the way to a culprit, as "CLIENT SERVER". */
  readonly #steps = new Set<string>();

  /** `problems` have the leader's order: the worst first, and of these the services nearest to the users. */
  constructor(problems: readonly Problem[] = []) {
    const ofServices = problems.filter(({ objectKind }) => objectKind === "service");
    for (const problem of ofServices) {
      const state = requestState(problem);
      if (state) this.#requests.set(idOf(problem), { ...state, stack: problem.stack, name: problem.name });
      if (!problem.cause || !isOfOutage(problem)) continue;
      const outage = this.#add(problem.stack, { ...problem.cause, others: [] });
      outage.problems.push(problem);
      outage.incident ||= problem.incident;
      for (const other of problem.cause.others) this.#add(problem.stack, other);
    }
    for (const problem of ofServices) {
      // A finding like `connect_failures` has the cause of its service, and would tell the outage again.
      const culprit = problem.cause?.chain.at(-1);
      const place =
        culprit === undefined || this.#byCulprit.has(idOf(problem)) ? problem : resolve(problem.stack, culprit);
      const own = this.#byCulprit.get(idOf(place))?.problems;
      if (own && !own.includes(problem)) own.push(problem);
    }
    this.all = [...this.#byCulprit.values()];
  }

  #add(stack: string, cause: RootCause): Outage {
    const chain = cause.chain.map((name) => resolve(stack, name));
    const ids = chain.map(idOf);
    ids.slice(1).forEach((server, index) => this.#steps.add(`${ids[index] ?? ""} ${server}`));

    const id = ids.at(-1) ?? "";
    const outage = this.#byCulprit.get(id) ?? { id, cause, stack, members: [], problems: [], incident: "" };
    this.#byCulprit.set(id, outage);
    // A culprit without containers is listed before its clients, but their sentence tells the whole way.
    if (cause.chain.length > outage.cause.chain.length && cause.severity >= outage.cause.severity) {
      Object.assign(outage, { cause, stack });
    }
    outage.members.push(...chain);
    return outage;
  }

  /** Returns those that touch a stack, or one of its services. */
  touching(stack: string, name?: string): Outage[] {
    const own = resolve(stack, name ?? "");
    const isMeant = (member: Place) => member.stack === own.stack && (name === undefined || member.name === name);
    return this.all.filter(({ members }) => members.some(isMeant));
  }

  /** Returns the state of a service, or of one of its containers, given the state that its own record shows. */
  #stateOf(service: Place, recorded: State): State {
    const requests = this.#requests.get(idOf(service));
    // "Not ready" says more than "failing", and is as bad.
    const { label, tone } = requests && recorded.tone !== "bad" ? requests : recorded;
    const outage = this.#byCulprit.get(idOf(service));
    if (!outage) return { label, tone };
    return { label, tone: tone === "bad" ? tone : outageTone(outage), isCulprit: true };
  }

  stateOfService(service: Service): State {
    return this.#stateOf({ stack: service.stack, name: nameOf(service) }, serviceState(service));
  }

  stateOfContainer(container: Container): State {
    const recorded = containerState(container);
    return hasEnded(container)
      ? recorded
      : this.#stateOf({ stack: container.stack, name: container.serviceName }, recorded);
  }

  /** Returns the state of a stack, given the state that the numbers of its replicas show. */
  stateOfStack(stack: string, recorded: State): State {
    const ofServices = [...this.#requests.values()].filter((service) => service.stack === stack);
    const causing = this.all.filter(({ id }) => resolve("", id).stack === stack);
    const asCulprit = causing.map((outage): State => ({ label: "has a culprit", tone: outageTone(outage) }));
    const { label, tone } = [...ofServices, ...asCulprit].reduce(worse, recorded);
    return { label, tone };
  }

  /** Whether a service's calls to a peer are on the way to a culprit. */
  leadsToCulprit(client: Place, server: Place): boolean {
    return this.#steps.has(`${idOf(client)} ${idOf(server)}`);
  }

  isCulprit(peer: Place): boolean {
    return this.#byCulprit.has(idOf(peer));
  }

  /** Says in a few words what is worst, like "shop/web failing (+1)". Empty without an outage. */
  get summary(): string {
    const [worst] = this.all;
    if (!worst) return "";
    const front = idOf(resolve(worst.stack, worst.cause.chain[0] ?? ""));
    const more = this.all.length > 1 ? ` (+${this.all.length - 1})` : "";
    return `${front} ${this.#requests.get(front)?.label ?? "down"}${more}`;
  }
}

export function outageTone({ cause, problems }: Outage): State["tone"] {
  const isCritical = [cause, ...problems].some(({ severity }) => severity === Severity.CRITICAL);
  return severityTone(isCritical ? Severity.CRITICAL : Severity.WARNING);
}

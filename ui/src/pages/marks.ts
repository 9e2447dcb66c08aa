// What charts mark: deployments, the autoscaler's changes, and the beginnings of incidents.

import type { Incident } from "#proto/incident";
import { api } from "../api";
import type { Mark } from "../charts/timeline";
import { seconds } from "../format";
import { useQuery } from "../live";
import { idOf, qualified, resolve } from "../names";
import { useEvents } from "./events/stream";

const DEPLOYMENTS = ["deployment.started"];
/** Only of one service: together they would hide the others. */
const SCALINGS = ["service.scaled", "service.slept", "service.woke"];

/** Returns the marks of the cluster, a stack, or one of its services, oldest first. */
export function useMarks(stack?: string, service?: string): Mark[] {
  const events = useEvents(service === undefined ? DEPLOYMENTS : [...DEPLOYMENTS, ...SCALINGS], stack).data ?? [];
  const incidents = useQuery(api.incidents.listIncidents, { stack }).data?.incidents ?? [];

  const ofEvents = events
    .filter(({ objectName }) => service === undefined || objectName === service)
    .map(({ at, stack: own, objectName, message }): Mark => {
      const subject = service === undefined ? `${stack === undefined ? qualified(own, objectName) : objectName}, ` : "";
      return { time: at ? seconds(at) : 0, text: subject + message };
    });
  const touches = ({ stack: own, cause }: Incident) =>
    service === undefined ||
    cause?.chain.some((member) => idOf(resolve(own, member)) === idOf(resolve(stack ?? "", service)));
  const ofIncidents = incidents.filter(touches).map(({ startedAt, cause }): Mark => ({
    time: startedAt ? seconds(startedAt) : 0,
    text: `incident, caused by ${cause?.chain.at(-1) ?? "an unknown service"}`,
    isIncident: true,
  }));
  return [...ofEvents, ...ofIncidents].sort((a, b) => a.time - b.time);
}

// The events that the page has seen, from however many streams.

import type { Event } from "#proto/event";
import { seconds } from "../../format";

export const KEPT = 1000;

/** Events have no id, and several can share a revision. */
export function eventKey({ revision, at, type, objectId, message }: Event): string {
  return [revision, at && seconds(at), type, objectId, message].join(" ");
}

/**
 * Adds events to those that are known, and returns the latest. All lists have the oldest first.
 *
 * Each stream begins with the latest events instead of resuming after a revision, which would lose the later events of
 * that revision. What only a former leader knew stays in the list.
 */
export function merge(known: readonly Event[], received: readonly Event[]): Event[] {
  const unique = new Map([...known, ...received].map((event) => [eventKey(event), event]));
  return [...unique.values()].sort((a, b) => Number(a.revision - b.revision)).slice(-KEPT);
}

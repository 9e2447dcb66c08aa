import { useRef, useState } from "preact/hooks";

import type { Event } from "#proto/event";
import { api } from "../../api";
import { useStream, type Query } from "../../live";
import { KEPT, merge } from "./feed";

/** A burst of events is rendered at once. */
const BATCH_MS = 100;

/** Follows the events of these types. Without a stack, those of the whole cluster. */
export function useEvents(eventTypes: string[] | undefined, stack?: string): Query<Event[]> {
  const [data, setData] = useState<Event[]>();
  const batch = useRef<Event[]>(undefined);

  function openBatch(): Event[] {
    const events: Event[] = [];
    setTimeout(() => {
      batch.current = undefined;
      setData((known = []) => merge(known, events));
    }, BATCH_MS);
    return events;
  }

  const error = useStream(
    (options) => {
      const onHeader = (headers: Headers) => {
        options.onHeader?.(headers);
        // Ends the loading even if there is no event.
        batch.current ??= openBatch();
      };
      return api.events.streamEvents({ eventTypes, stack, follow: true, tail: KEPT }, { ...options, onHeader });
    },
    ({ event }) => {
      if (event) (batch.current ??= openBatch()).push(event);
    },
    [],
  );
  return { data, error };
}

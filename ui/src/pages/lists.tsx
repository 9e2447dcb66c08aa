// What the pages that list objects have in common.

import type { Timestamp } from "@bufbuild/protobuf/wkt";
import type { ComponentChildren, VNode } from "preact";

import type { Filter } from "../components/filter";
import { Empty, Loaded, Status } from "../components/states";
import type { Column } from "../components/table";
import { Ago } from "../components/time";
import { count, seconds, UNKNOWN } from "../format";
import type { Query } from "../live";
import { stackName, stackPath } from "../paths";
import { rank, type State } from "../status";
import "./lists.css";

export const ALL_STACKS = { allStacks: true };

/** Interval for what changes without a new revision: measurements, and whether nodes and managers answer. */
export const POLL_MS = 3000;

export function idOf({ id }: { id: string }): string {
  return id;
}

export function StateLabel({ label, tone, isCulprit }: State): VNode {
  return (
    <>
      <Status tone={tone}>{label}</Status> {isCulprit && <span class={`badge ${tone}`}>culprit</span>}
    </>
  );
}

interface FilteredProps<T> {
  query: Query<readonly T[]>;
  filter: Filter;
  /** The texts of an item in which the filter searches. */
  texts: (item: T) => string[];
  /** Shown if there is nothing to filter. */
  empty: VNode;
  children: (matching: T[]) => ComponentChildren;
}

/** Renders the items that match a filter, or says why there are none. */
export function Filtered<T>({ query, filter, texts, empty, children }: FilteredProps<T>): VNode {
  return (
    <Loaded query={query}>
      {(items) => {
        if (items.length === 0) return empty;
        const matching = items.filter((item) => filter.matches(...texts(item)));
        return matching.length > 0 ? children(matching) : <Empty title={`Nothing matches “${filter.text}”`} />;
      }}
    </Loaded>
  );
}

/** The size of a list, for the head of its page. */
export function sizeOf({ data }: Query<readonly unknown[]>): string | undefined {
  return data?.length ? count(data.length) : undefined;
}

/** Returns labels as "name=value", sorted. */
export function pairs(labels: Record<string, string> = {}): string[] {
  return Object.entries(labels)
    .map(([name, value]) => `${name}=${value}`)
    .sort();
}

export const STACK_COLUMN: Column<{ stack: string }> = {
  title: "Stack",
  cell: ({ stack }) => (
    <a class="muted" href={stackPath(stack)}>
      {stackName(stack)}
    </a>
  ),
  sort: ({ stack }) => stackName(stack),
};

export function nameColumn<T>(name: (row: T) => string, href?: (row: T) => string): Column<T> {
  return {
    title: "Name",
    cell: (row) => <span class="list-name">{href ? <a href={href(row)}>{name(row)}</a> : name(row)}</span>,
    sort: name,
  };
}

/** `notes` are lines below the state that explain it. */
export function stateColumn<T>(state: (row: T) => State, notes?: (row: T) => string[]): Column<T> {
  return {
    title: "State",
    cell: (row) => (
      <>
        <StateLabel {...state(row)} />
        {notes?.(row).map((note) => note && <div class="list-note muted small">{note}</div>)}
      </>
    ),
    sort: (row) => rank(state(row)),
  };
}

export function figureColumn<T>(
  title: string,
  figure: (row: T) => number | undefined,
  format: (value: number) => ComponentChildren,
): Column<T> {
  return {
    title,
    cell: (row) => {
      const value = figure(row);
      return value === undefined ? <span class="muted">{UNKNOWN}</span> : format(value);
    },
    sort: (row) => figure(row) ?? -1,
    numeric: true,
    minor: true,
  };
}

export function timeColumn<T>(title: string, time: (row: T) => Timestamp | undefined): Column<T> {
  return {
    title,
    cell: (row) => <Ago at={time(row)} />,
    sort: (row) => seconds(time(row) ?? { seconds: 0n, nanos: 0 }),
    numeric: true,
    minor: true,
  };
}

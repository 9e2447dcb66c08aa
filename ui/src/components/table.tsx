// Tables that sort, and that render a long list in parts.

import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";

import { count } from "../format";

const ROWS = 50;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** Makes the column sortable. */
  sort?: (row: T) => string | number;
  /** Aligned right, and sorted with the largest first. */
  numeric?: boolean;
  /** Left out on narrow screens. */
  minor?: boolean;
}

interface TableProps<T> {
  label: string;
  columns: Column<T>[];
  rows: readonly T[];
  rowKey: (row: T) => string;
  /** Shown instead of a table without rows. */
  empty?: ComponentChildren;
}

function sorted<T>(rows: readonly T[], by: (row: T) => string | number, descending: boolean): T[] {
  const collator = new Intl.Collator("en", { numeric: true });
  return rows.toSorted((first, second) => {
    const [a, b] = descending ? [by(second), by(first)] : [by(first), by(second)];
    return typeof a === "number" && typeof b === "number" ? a - b : collator.compare(String(a), String(b));
  });
}

function classOf<T>({ numeric, minor }: Column<T>): string {
  return `${numeric ? "numeric" : ""} ${minor ? "minor" : ""}`;
}

export function Table<T>({ label, columns, rows, rowKey, empty }: TableProps<T>): VNode {
  const [order, setOrder] = useState<{ title?: string; descending: boolean }>({ descending: false });
  const [limit, setLimit] = useState(ROWS);
  if (rows.length === 0) return <>{empty}</>;

  const active = columns.find(({ title }) => title === order.title);
  const shown = (active?.sort ? sorted(rows, active.sort, order.descending) : rows).slice(0, limit);
  const direction = order.descending ? "descending" : "ascending";
  const sortBy = (column: Column<T>) =>
    setOrder({ title: column.title, descending: column === active ? !order.descending : column.numeric === true });
  return (
    <>
      <div class="table" role="group" aria-label={label} tabIndex={0}>
        <table aria-label={label}>
          <thead>
            <tr>
              {columns.map((column) => (
                <th key={column.title} class={classOf(column)} aria-sort={column === active ? direction : undefined}>
                  {column.sort ? <button onClick={() => sortBy(column)}>{column.title}</button> : column.title}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row) => (
              <tr key={rowKey(row)}>
                {columns.map((column) => (
                  <td key={column.title} class={classOf(column)}>
                    {column.cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length > limit && (
        <div class="table-more row muted">
          {count(limit)} of {count(rows.length)}
          <button onClick={() => setLimit(2 * limit)}>Show more</button>
        </div>
      )}
    </>
  );
}

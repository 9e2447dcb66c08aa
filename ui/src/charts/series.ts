// Arithmetic on the values of a line. As in the API, NaN means unknown.

/** Returns the values as uPlot takes them: it interrupts a line at `null`. */
export function plotted(values: readonly number[]): (number | null)[] {
  return values.map((value) => (Number.isFinite(value) ? value : null));
}

/** Returns the indices of the values without a known neighbour, which a line alone would not show. */
export function isolated(values: readonly number[]): number[] {
  const isKnown = (index: number) => Number.isFinite(values[index]);
  return [...values.keys()].filter((index) => isKnown(index) && !isKnown(index - 1) && !isKnown(index + 1));
}

/** Returns the current value. The last steps may not have been reported yet, but an older value is not current. */
export function latest(values: readonly number[]): number | undefined {
  return values.slice(-3).findLast(Number.isFinite);
}

export function peak(values: readonly number[]): number {
  return Math.max(0, ...values.filter(Number.isFinite));
}

/** Divides step by step. A share of nothing is unknown. */
export function shares(parts: readonly number[], wholes: readonly number[]): number[] {
  return wholes.map((whole, index) => (parts[index] ?? NaN) / whole);
}

/** Keeps the values of the steps in which `others` is known. */
export function whereKnown(values: readonly number[], others: readonly number[]): number[] {
  return values.map((value, index) => (Number.isFinite(others[index]) ? value : NaN));
}

/** Returns at most five round values from zero to `top` or beyond; `binary` for bytes. */
export function roundTicks(top: number, binary = false): number[] {
  const least = (top || 1) / 4;
  const decade = 10 ** Math.floor(Math.log10(least));
  const distance = binary
    ? 2 ** Math.ceil(Math.log2(least))
    : decade * ([1, 2, 2.5, 5].find((factor) => factor * decade >= least) ?? 10);
  return Array.from({ length: Math.ceil((4 * least) / distance) + 1 }, (_, index) => index * distance);
}

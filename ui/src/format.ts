// Figures as people read them. What is not known is a dash, never a zero.

type Figure = number | bigint | null | undefined;

export const UNKNOWN = "–";

/** Units with their sizes, smallest first. */
type Units = readonly [Unit, ...Unit[]];
type Unit = readonly [suffix: string, size: number];

const BYTES: Units = [
  [" B", 1],
  [" KiB", 2 ** 10],
  [" MiB", 2 ** 20],
  [" GiB", 2 ** 30],
  [" TiB", 2 ** 40],
];
const SECONDS: Units = [
  [" µs", 1e-6],
  [" ms", 1e-3],
  [" s", 1],
  [" min", 60],
  [" h", 3600],
  [" d", 86_400],
];
const RATES: Units = [
  ["/s", 1],
  ["k/s", 1e3],
  ["M/s", 1e6],
];

/** Rounds to a whole number, but keeps at least two digits. */
function round(value: number): number {
  return Math.abs(value) >= 10 ? Math.round(value) : Number(value.toPrecision(2));
}

function scaled(figure: Figure, units: Units): string {
  const value = Number(figure ?? NaN);
  if (!Number.isFinite(value)) return UNKNOWN;
  const [suffix, size] = units.findLast(([, size]) => round(Math.abs(value) / size) >= 1) ?? units[0];
  return `${round(value / size)}${suffix}`;
}

export function bytes(value: Figure): string {
  return scaled(value, BYTES);
}

export function duration(seconds: Figure): string {
  return seconds === 0 ? "0 s" : scaled(seconds, SECONDS);
}

export function rate(perSecond: Figure): string {
  return scaled(perSecond, RATES);
}

/** Formats a share, of which 1 is all. */
export function percent(share: Figure): string {
  return share != null && share > 0 && share < 0.001 ? "<0.1 %" : scaled(share, [[" %", 0.01]]);
}

/** Formats a whole number, with its noun if there is one: "1,200 services". */
export function count(value: number | bigint, noun = "", plural = `${noun}s`): string {
  const digits = Number(value)
    .toFixed()
    .replace(/\B(?=(\d{3})+$)/g, ",");
  return noun === "" ? digits : `${digits} ${digits === "1" ? noun : plural}`;
}

/** Returns a duration in seconds, or a timestamp in seconds since the Unix epoch. */
export function seconds(time: { seconds: bigint; nanos: number }): number {
  return Number(time.seconds) + time.nanos / 1e9;
}

/** Formats the time since an event, which is negative for one in the future. */
export function ago(elapsedSeconds: number): string {
  const distance = Math.abs(elapsedSeconds);
  if (distance < 5) return "just now";
  const [suffix, size] = SECONDS.findLast(([, size]) => distance >= size) ?? SECONDS[0];
  const text = `${Math.floor(distance / size)}${suffix}`;
  return elapsedSeconds < 0 ? `in ${text}` : `${text} ago`;
}

/** Returns an enum's value in words, like "rolled back". A newer manager may send one that has no name here. */
export function word(names: Record<number, string>, value: number): string {
  return (names[value] ?? "unknown").toLowerCase().replaceAll("_", " ");
}

// The latest log lines of many containers, merged by time, in bounded memory and across reconnections.

import { LogStream, type StreamLogsResponse } from "#proto/logs";
import { parseAnsi, type Span } from "./ansi";
import { replicaName } from "./replicas";

/** Number of lines that are kept, and of lines that match the filter. */
export const CAPACITY = 5000;
/** The rest of a longer line is counted and dropped. */
export const MAX_LINE_BYTES = 4096;

const NANOS = 1_000_000_000n;

export interface Line {
  key: number;
  /** Nanoseconds since the Unix epoch, by the clock of its node. */
  time: bigint;
  containerId: string;
  replica: string;
  node: string;
  stderr: boolean;
  spans: Span[];
  omittedBytes: number;
}

/** How far the stdout or stderr of a container has been read. Only within one of these are times in order. */
class Cursor {
  /** When the last complete line began. */
  time = 0n;
  /** Number of complete lines with that time. */
  count = 0;
  /** After a reconnection, how many of those have not been sent again yet; unset once a new line has come. */
  repeats?: number;
  /** What has arrived of a line that is sent in parts. */
  begun?: { time: bigint; head: Uint8Array; size: number; isRepeat: boolean };
  /** What stands for that line until more of it arrives. */
  draft?: Line;

  /** Accounts for the beginning of a line, and returns whether it has been read before. */
  skips(time: bigint): boolean {
    if (this.repeats !== undefined && (time < this.time || (time === this.time && this.repeats-- > 0))) return true;
    this.repeats = undefined;
    return false;
  }
}

/** Keeps the latest lines. It sorts and trims in batches, so that a flood costs little for each line. */
class Latest {
  constructor(private lines: Line[] = []) {}

  add(line: Line): void {
    if (this.lines.push(line) >= 2 * CAPACITY) this.sorted();
  }

  remove(line: Line): void {
    const at = this.lines.lastIndexOf(line);
    if (at >= 0) this.lines.splice(at, 1);
  }

  sorted(): readonly Line[] {
    this.lines = this.lines.sort((a, b) => Number(a.time - b.time)).slice(-CAPACITY);
    return this.lines;
  }
}

/** Returns the name of the replica that has written a line. */
export function replicaOf({ serviceName, slot, hostname }: StreamLogsResponse): string {
  return slot === 0 ? `${serviceName}@${hostname}` : replicaName({ serviceName, slot });
}

export class LogBuffer {
  readonly #cursors = new Map<string, Cursor>();
  readonly #all = new Latest();
  /** Kept apart, so that a flood of other lines does not push the matches out. */
  #matching = new Latest();
  #matches: (line: Line) => boolean = () => true;
  #nextKey = 0;
  /** The replicas that have written a line. */
  readonly replicas = new Set<string>();

  /** Returns a copy of the lines that match the filter, oldest first. */
  lines(): Line[] {
    return [...this.#matching.sorted()];
  }

  /** Whether it may have dropped lines. */
  isFull(): boolean {
    return this.#all.sorted().length === CAPACITY;
  }

  setFilter(matches: (line: Line) => boolean): void {
    const known = new Set([...this.#matching.sorted(), ...this.#all.sorted()]);
    this.#matches = matches;
    this.#matching = new Latest([...known].filter(matches).sort((a, b) => a.key - b.key));
  }

  /**
   * Prepares for a new stream, and returns the lines to request. A request has one time for all containers, whose nodes
   * differ in clock and delay, so it goes back to the oldest line, and `add` drops what is sent again.
   */
  resume(firstTail: number): { tail: number; since?: { seconds: bigint; nanos: number } } {
    const oldest = this.#all.sorted()[0]?.time;
    if (oldest === undefined) return { tail: firstTail };
    for (const [source, cursor] of this.#cursors) {
      cursor.repeats = cursor.count;
      cursor.begun = undefined;
      if ((cursor.draft ?? cursor).time < oldest) this.#cursors.delete(source);
    }
    return { tail: CAPACITY, since: { seconds: oldest / NANOS, nanos: Number(oldest % NANOS) } };
  }

  add(response: StreamLogsResponse): void {
    const { containerId, hostname, line: part } = response;
    if (part?.time === undefined) return;
    const source = `${containerId}/${part.stream}`;
    const cursor = this.#cursors.get(source) ?? new Cursor();
    this.#cursors.set(source, cursor);

    const time = cursor.begun?.time ?? part.time.seconds * NANOS + BigInt(part.time.nanos);
    const begun = cursor.begun ?? { time, head: new Uint8Array(), size: 0, isRepeat: cursor.skips(time) };
    cursor.begun = part.partial ? begun : undefined;
    if (begun.isRepeat) return;
    begun.head = extend(begun.head, part.text);
    begun.size += part.text.length;

    const omittedBytes = begun.size - begun.head.length;
    // `stream` holds back a character that is cut in two.
    const text = new TextDecoder().decode(begun.head, { stream: part.partial || omittedBytes > 0 });
    const line = {
      key: cursor.draft?.key ?? this.#nextKey++,
      time,
      containerId,
      replica: replicaOf(response),
      node: hostname,
      stderr: part.stream === LogStream.STDERR,
      spans: parseAnsi(text),
      omittedBytes,
    };
    this.#store(line, cursor.draft);
    cursor.draft = part.partial ? line : undefined;
    if (!part.partial) {
      cursor.count = time === cursor.time ? cursor.count + 1 : 1;
      cursor.time = time;
    }
  }

  #store(line: Line, replaced: Line | undefined): void {
    if (replaced) for (const lines of [this.#all, this.#matching]) lines.remove(replaced);
    this.#all.add(line);
    if (this.#matches(line)) this.#matching.add(line);
    this.replicas.add(line.replica);
  }
}

function extend(head: Uint8Array, more: Uint8Array): Uint8Array {
  const joined = new Uint8Array(Math.min(head.length + more.length, MAX_LINE_BYTES));
  joined.set(head);
  joined.set(more.subarray(0, joined.length - head.length), head.length);
  return joined;
}

export function plainText(line: Line): string {
  return line.spans.map(({ text }) => text).join("");
}

// The lines that are asked of the nodes, and a file of them.

import { timestampDate } from "@bufbuild/protobuf/wkt";

import type { LogLine, StreamLogsResponse } from "#proto/logs";
import { seconds } from "../../format";
import { withoutEscapes } from "./ansi";
import { replicaOf } from "./log-buffer";

/** A download is held in the browser's memory until it is sorted. */
export const MAX_DOWNLOAD = { bytes: 64 << 20, lines: 300_000 };

/** Number of lines that are read without a break. */
const BURST = 500;

/** One of them is required. Each is an id or a qualified name. */
export interface LogSource {
  stack?: string;
  service?: string;
  container?: string;
}

interface Time {
  seconds: bigint;
  nanos: number;
}

/** Fields of a request for logs. */
export interface LogSelection {
  search?: { text: string; ignoreCase: boolean };
  since?: Time;
  until?: Time;
}

/** Converts the parameters of an address. Times are seconds since the Unix epoch; what is no such number is ignored. */
export function selectionOf({ grep, since, until }: { grep: string; since: string; until: string }): LogSelection {
  const time = (text: string) => (/^\d{1,11}$/.test(text) ? { seconds: BigInt(text), nanos: 0 } : undefined);
  return { search: grep ? { text: grep, ignoreCase: true } : undefined, since: time(since), until: time(until) };
}

export function isNarrowed({ search, since, until }: LogSelection): boolean {
  return [search, since, until].some(Boolean);
}

/** Passes on lines, with breaks: in a flood the next one is always there, and the page would never get to handle input. */
export async function* withBreaks(responses: AsyncIterable<StreamLogsResponse>): AsyncGenerator<StreamLogsResponse> {
  let received = 0;
  for await (const response of responses) {
    yield response;
    if (++received % BURST === 0) await new Promise((resolve) => setTimeout(resolve));
  }
}

/** Returns the parts of a file with these lines, oldest first. Each has its time, its replica and its node. */
export function logFile(responses: readonly StreamLogsResponse[]): BlobPart[] {
  const timeOf = (line?: LogLine) => (line?.time ? seconds(line.time) : 0);
  return responses
    .toSorted((a, b) => timeOf(a.line) - timeOf(b.line))
    .flatMap((response) => {
      const { time, text = new Uint8Array() } = response.line ?? {};
      const prefix = `${time ? timestampDate(time).toISOString() : ""} ${replicaOf(response)} ${response.hostname}`;
      return [`${prefix} | `, bytesWithoutEscapes(text), "\n"];
    });
}

/** The text need not be UTF-8, so each byte is taken for a character. */
function bytesWithoutEscapes(text: Uint8Array): Uint8Array<ArrayBuffer> {
  if (!text.includes(0x1b)) return text.slice();
  const characters = Array.from(text, (byte) => String.fromCharCode(byte)).join("");
  return Uint8Array.from(withoutEscapes(characters), (character) => character.charCodeAt(0));
}

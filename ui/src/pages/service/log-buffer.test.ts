import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { LogStream, StreamLogsResponseSchema } from "#proto/logs";
import { CAPACITY, LogBuffer, MAX_LINE_BYTES, plainText } from "./log-buffer";

function part(slot: number, nanos: number, text: string | number[], more?: { partial?: boolean; stream?: LogStream }) {
  const line = { time: { seconds: 1_800_000_000n, nanos }, text: Buffer.from(text), stream: LogStream.STDOUT, ...more };
  return create(StreamLogsResponseSchema, { containerId: `id-${slot}`, serviceName: "web", slot, line });
}

function texts(buffer: LogBuffer): string[] {
  return buffer.lines().map(plainText);
}

test("wherever a stream breaks, the next one completes it without loss or repeats", () => {
  const log = [
    part(1, 1, "first"),
    part(1, 50, "twin"),
    part(1, 50, "twin"),
    part(1, 40, "earlier, on stderr", { stream: LogStream.STDERR }),
    part(2, 10, "in ", { partial: true }),
    part(1, 60, "last"),
    part(2, 11, "parts"),
    part(3, 20, "from a node that lags"),
  ];
  for (let received = 0; received <= log.length; received++) {
    const buffer = new LogBuffer();
    for (const length of [received, 2, log.length, log.length]) {
      const since = buffer.resume(100).since?.nanos ?? 0;
      for (const it of log.slice(0, length)) if ((it.line?.time?.nanos ?? 0) >= since) buffer.add(it);
    }
    assert.deepEqual(texts(buffer), [
      "first",
      "in parts",
      "from a node that lags",
      "earlier, on stderr",
      "twin",
      "twin",
      "last",
    ]);
    assert.deepEqual([...buffer.replicas], ["web-1", "web-2", "web-3"]);
  }
});

test("an unfinished line is shown, and replaced when it is sent again whole", () => {
  const buffer = new LogBuffer();
  buffer.add(part(1, 5, "loading", { partial: true }));
  assert.equal(buffer.resume(100).tail, CAPACITY);
  assert.deepEqual(texts(buffer), ["loading"]);
  buffer.add(part(1, 5, "loading: done"));
  assert.deepEqual(texts(buffer), ["loading: done"]);
});

test("a flood leaves the latest lines, and does not push out those that match the filter", () => {
  const buffer = new LogBuffer();
  buffer.add(part(2, 0, "panic"));
  buffer.setFilter((line) => plainText(line) === "panic");
  for (let i = 1; i <= 3 * CAPACITY; i++) buffer.add(part(1, i, String(i)));
  assert.deepEqual(texts(buffer), ["panic"]);
  buffer.setFilter(() => true);
  assert.deepEqual([texts(buffer).length, texts(buffer).at(-1)], [CAPACITY, String(3 * CAPACITY)]);
  assert.equal(buffer.resume(100).since?.nanos, 2 * CAPACITY + 1);
});

test("characters survive being split, invalid bytes are marked, and a long line is cut", () => {
  const buffer = new LogBuffer();
  buffer.add(part(1, 1, [0xe2, 0x82], { partial: true }));
  buffer.add(part(1, 2, [0xac, 0xff, 0x21]));
  buffer.add(part(1, 3, "€".repeat(400_000), { partial: true }));
  buffer.add(part(1, 4, "end"));
  buffer.add(part(1, 5, "next"));
  assert.deepEqual(texts(buffer), ["€\ufffd!", "€".repeat(Math.floor(MAX_LINE_BYTES / 3)), "next"]);
  assert.equal(buffer.lines()[1]?.omittedBytes, 1_200_003 - MAX_LINE_BYTES);
});

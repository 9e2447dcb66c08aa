import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { StreamLogsResponseSchema } from "#proto/logs";
import { logFile } from "./log-selection";

const line = (text: string, seconds: bigint) =>
  create(StreamLogsResponseSchema, {
    serviceName: "web",
    slot: 2,
    hostname: "north",
    line: { text: new TextEncoder().encode(text), time: { seconds } },
  });

test("a download is in order, has no colour codes, and keeps all other bytes", async () => {
  const latin1 = line("\x1b[31mgr?n\x1b[0m größer", 2n);
  latin1.line?.text.set([0xfc], 7);
  const file = Buffer.from(await new Blob(logFile([latin1, line("ready", 1n)])).arrayBuffer());
  assert.equal(
    file.toString("latin1"),
    "1970-01-01T00:00:01.000Z web-2 north | ready\n1970-01-01T00:00:02.000Z web-2 north | grün grÃ¶Ã\x9fer\n",
  );
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { StreamLogsResponseSchema } from "#proto/logs";
import { selectionOf, selector } from "./log-selection";

const line = (text: string, seconds: bigint) =>
  create(StreamLogsResponseSchema, { line: { text: new TextEncoder().encode(text), time: { seconds } } });

test("what an earlier release sends beyond a search is dropped, and text stays text", () => {
  const isSelected = selector(selectionOf({ grep: "größe [a-z.]/\\", since: "", until: "10" }));
  const lines = [line("x \x1b[31mGRÖßE\x1b[0m [A-Z.]/\\", 9n), line("größe [a-z.]/\\", 10n), line("größe a/\\", 9n)];
  assert.deepEqual(lines.map(isSelected), [true, false, false]);
});

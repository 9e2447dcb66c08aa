import assert from "node:assert/strict";
import { test } from "node:test";

import { parseAnsi } from "./ansi";

test("colours apply until they are reset, and the arguments of extended colours are skipped", () => {
  assert.deepEqual(parseAnsi("\x1b[1;31ma\x1b[22;92mb\x1b[mc\x1b[48;2;1;31;1;34md\x1b[38;5;1me"), [
    { text: "a", color: "red", bold: true },
    { text: "b", color: "green", bold: false },
    { text: "c", color: undefined, bold: false },
    { text: "d", color: "blue", bold: false },
    { text: "e", color: undefined, bold: false },
  ]);
});

test("other escapes are dropped, and text stays as it is", () => {
  for (const [written, shown] of [
    ["\x1b[2J\x1b[?25l\x1b(Bcleared", "cleared"],
    ["\x1b]8;;https://example.com\x1b\\link\x1b]8;;\x07!", "link!"],
    ["cut off\x1b[3", "cut off"],
    ["10 %\r\x1b[K99 %\r", "99 %"],
    ["a\0b\u202ec\td", "a\ufffdb\ufffdc\td"],
    ["<b>a&region=us</b>", "<b>a&region=us</b>"],
  ] as const) {
    const texts = parseAnsi(written).map(({ text }) => text);
    assert.equal(texts.join(""), shown);
  }
});

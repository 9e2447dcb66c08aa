// Turns what a program wrote for a terminal into text. Of the escape sequences, only bold and six colours have an effect.

const COLORS = ["red", "green", "yellow", "blue", "magenta", "cyan"] as const;

interface Style {
  color: (typeof COLORS)[number] | undefined;
  bold: boolean;
}

/** A run of text in one style. */
export interface Span extends Style {
  text: string;
}

const PLAIN: Style = { color: undefined, bold: false };

/* eslint-disable no-control-regex -- control characters are what these match */
/** The forms of ECMA-48: a control sequence, a control string, or a short escape. Each may be cut off. */
const ESCAPE = /\x1b(?:\[([0-?]*)[ -/]*([@-~]?)|[\]PX^_][^\x07\x1b]*\x07?|[ -/]*[0-~]?)/g;
/** Control characters other than the tab, and those that reorder text. */
const UNPRINTABLE = /[\x00-\x08\x0a-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;
/* eslint-enable no-control-regex */

export function withoutEscapes(line: string): string {
  return line.replace(ESCAPE, "");
}

/** Splits a line into spans. Of a line that redraws itself, as progress bars do, the last state is kept. */
export function parseAnsi(line: string): Span[] {
  const spans: Span[] = [];
  let style = PLAIN;
  let redraws = false;
  const write = (written: string) => {
    for (const [i, text] of written.split("\r").entries()) {
      redraws ||= i > 0;
      if (text === "") continue;
      if (redraws) spans.length = 0;
      redraws = false;
      spans.push({ ...style, text: text.replace(UNPRINTABLE, "\ufffd") });
    }
  };
  let position = 0;
  for (const match of line.matchAll(ESCAPE)) {
    const [sequence, parameters = "", command] = match;
    write(line.slice(position, match.index));
    position = match.index + sequence.length;
    if (command === "m") style = restyle(style, parameters.split(";").map(Number));
  }
  write(line.slice(position));
  return spans;
}

/** Applies the codes of "select graphic rendition". Black and white count as no colour, since one of them is unreadable. */
function restyle({ color, bold }: Style, codes: number[]): Style {
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    if (code === 0) ({ color, bold } = PLAIN);
    if (code === 1 || code === 22) bold = code === 1;
    if ((code >= 30 && code <= 39) || (code >= 90 && code <= 97)) color = COLORS[(code % 10) - 1];
    // The arguments of an extended colour are no codes: `5;INDEX` or `2;R;G;B`.
    if (code === 38 || code === 48 || code === 58) codes.splice(0, codes[0] === 5 ? 2 : 4);
  }
  return { color, bold };
}

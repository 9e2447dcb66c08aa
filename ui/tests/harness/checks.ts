/** Assertions about pages. */

import assert from "node:assert/strict";
import { after, afterEach, suite } from "node:test";

import axe from "axe-core";
import type { Locator, Page } from "playwright-core";

import { NARROW, problems, quit, WIDE } from "./browser";
import { eventually } from "./cluster";

/** A script's tests. They run in order on one cluster, and each fails if a page had a problem meanwhile. */
export function scenario(name: string, tests: () => void): void {
  suite(name, () => {
    afterEach(() => assert.deepEqual(problems.splice(0), []));
    after(quit);
    tests();
  });
}

/** Forgets the problems that a test has caused on purpose. */
export function excuse(pattern: RegExp): void {
  problems.push(...problems.splice(0).filter((problem) => !pattern.test(problem)));
}

/** Waits until the visible text has all of `expected`. Any white space reads as one space. */
export async function shows(place: Locator, ...expected: (string | RegExp)[]): Promise<void> {
  await eventually(async () => {
    const text = (await place.allInnerTexts()).join(" ").replace(/\s+/g, " ");
    const missing = expected.filter((it) => !(typeof it === "string" ? text.includes(it) : it.test(text)));
    assert(missing.length === 0, `${place.page().url()} lacks ${missing.join(", ")} in: ${text.slice(0, 2000)}`);
  });
}

export async function counts(items: Locator, expected: number): Promise<void> {
  await eventually(async () => assert.equal(await items.count(), expected));
}

/** Returns axe-core's serious and critical findings. */
export async function axeFindings(page: Page): Promise<string[]> {
  // Not a script element, which the CSP would refuse.
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const violations = await page.evaluate<axe.Result[]>(
    "axe.run({ resultTypes: ['violations'], preload: false }).then((results) => results.violations)",
  );
  return violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.slice(0, 3).map((node) => `${id}: ${node.html} ${node.failureSummary ?? ""}`));
}

export async function isAccessible(page: Page): Promise<void> {
  assert.deepEqual(
    (await axeFindings(page)).map((finding) => `${page.url()} ${finding}`),
    [],
  );
}

/** Checks that the page does not scroll sideways at its present width. */
export async function fits(page: Page): Promise<void> {
  await eventually(async () => {
    const excess = await page.locator("html").evaluate((html) => html.scrollWidth - html.clientWidth);
    assert.equal(excess, 0, `${page.url()} is ${excess} px too wide`);
  });
}

export async function fitsPhone(page: Page): Promise<void> {
  await page.setViewportSize(NARROW);
  await fits(page).finally(() => page.setViewportSize(WIDE));
}

/** Presses Tab until the focus is on `target`, which must then show it. */
export async function tabTo(target: Locator): Promise<void> {
  for (let presses = 0; !(await target.evaluate((it) => it === document.activeElement)); presses++) {
    assert(presses < 100, "the keyboard does not reach it");
    await target.page().keyboard.press("Tab");
  }
  assert.notEqual(await target.evaluate((it) => getComputedStyle(it).outlineStyle), "none", "the focus is invisible");
}

/** Pictures of pages for the docs. */

import { rm } from "node:fs/promises";

import type { Page } from "playwright-core";

import { WIDE } from "./browser";
import { execute } from "./cluster";

/** Time for streams to deliver their first lines. */
export const SETTLE_MS = 1000;

/** Writes the top of the open page to `path`, compressed for Git. */
export async function publish(page: Page, path: string, height: number): Promise<void> {
  const original = `${path}.original.png`;
  await page.screenshot({ path: original, fullPage: true, clip: { x: 0, y: 0, width: WIDE.width, height } });
  await execute("pngquant", ["--force", "--strip", "--nofs", "--speed", "1", "--output", path, original]);
  await rm(original);
}

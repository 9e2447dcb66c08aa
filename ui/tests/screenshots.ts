/** `cargo xtask screenshots`: runs the demo shop for five minutes, and takes pictures of all pages and for the README. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { card, NARROW, problems, quit, signIn, visit, WIDE } from "./harness/browser";
import { execute, logIn } from "./harness/cluster";
import { allPages } from "./harness/pages";
import { openShop, operateShop } from "./shop/shop";

/** A little more than the charts show, so that they are full. */
const DEMO_MS = 320_000;
/** Time for streams to deliver their first lines. */
const SETTLE_MS = 1000;
const LOOKS = { light: {}, dark: { colorScheme: "dark" }, narrow: { viewport: NARROW } } as const;

const [directory, best] = process.argv.slice(2);
assert(directory && best, "usage: screenshots.ts DIRECTORY README_PICTURE");

await openShop();
await Promise.all([operateShop(25_000), sleep(DEMO_MS)]);
const operator = await logIn("ada", "--role admin");

const sharp = await signIn(operator, { deviceScaleFactor: 1.5 });
const original = join(directory, "readme.png");
await visit(sharp, "/stacks/shop");
await sleep(SETTLE_MS);
const table = await card(sharp, "Services").boundingBox();
assert(table);
await sharp.screenshot({
  path: original,
  fullPage: true,
  clip: { x: 0, y: 0, width: WIDE.width, height: table.y - 1 },
});
await sharp.close();
await execute("pngquant", ["--force", "--strip", "--nofs", "--speed", "1", "--output", best, original]);

for (const [look, options] of Object.entries(LOOKS)) {
  const page = await signIn(operator, options);
  for (const [name, path] of await allPages("shop", "web")) {
    await visit(page, path);
    await sleep(SETTLE_MS);
    await page.screenshot({ path: join(directory, `${name}-${look}.png`), fullPage: true });
  }
  await page.close();
}
await quit();
assert.deepEqual(problems, []);
console.log(`wrote ${directory} and ${best}`);

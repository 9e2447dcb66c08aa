/** `cargo xtask screenshots`: runs the demo shop for five minutes, and takes pictures of all pages and for the docs. */

import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { card, NARROW, problems, quit, signIn, visit, WIDE } from "./harness/browser";
import { logIn } from "./harness/cluster";
import { allPages } from "./harness/pages";
import { publish, SETTLE_MS } from "./harness/pictures";
import { openShop, operateShop, reviseShop } from "./shop/shop";

/** A little more than the charts show, so that they are full. */
const DEMO_MS = 320_000;
const LOOKS = { light: {}, dark: { colorScheme: "dark" }, narrow: { viewport: NARROW } } as const;

const [directory, best] = process.argv.slice(2);
assert(directory && best, "usage: screenshots.ts DIRECTORY README_PICTURE");

await openShop();
await reviseShop();
await Promise.all([operateShop(25_000), sleep(DEMO_MS)]);
const operator = await logIn("ada", "--role admin");

const sharp = await signIn(operator, { deviceScaleFactor: 1.5 });
const images = dirname(best);
await mkdir(images, { recursive: true });

await visit(sharp, "/stacks/shop");
await sleep(SETTLE_MS);
const table = await card(sharp, "Services").boundingBox();
assert(table);
await publish(sharp, best, table.y - 1);

await visit(sharp, "/stacks/shop/services/catalog/settings");
await publish(sharp, join(images, "ui-service-settings.png"), WIDE.height);
await visit(sharp, "/stacks/shop/history");
await publish(sharp, join(images, "ui-stack-history.png"), WIDE.height);
await sharp.close();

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
console.log(`wrote ${directory}, ${images} and ${best}`);

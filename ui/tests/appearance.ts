/** Every page of the demo shop, light and dark, wide and narrow. */

import { test } from "node:test";

import { NARROW, signIn, visit, WIDE } from "./harness/browser";
import { fits, isAccessible, scenario } from "./harness/checks";
import { root } from "./harness/cluster";
import { allPages } from "./harness/pages";
import { openShop, operateShop } from "./shop/shop";

await openShop();
await operateShop(0);
const page = await signIn(root);
const pages = await allPages("shop", "web");

scenario("appearance", () => {
  for (const [name, path] of pages) {
    test(name, async () => {
      await visit(page, path);
      for (const viewport of [WIDE, NARROW]) {
        await page.setViewportSize(viewport);
        await fits(page);
        for (const colorScheme of ["light", "dark"] as const) {
          await page.emulateMedia({ colorScheme });
          await isAccessible(page);
        }
      }
    });
  }
});

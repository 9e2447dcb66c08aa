/** `cargo xtask screenshots`: takes pictures of the first screens of a site, while it is healthy and in each outage. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { NARROW, problems, quit, signIn, visit, WIDE } from "./harness/browser";
import { counts, shows } from "./harness/checks";
import { logIn, warren } from "./harness/cluster";
import { publish, SETTLE_MS } from "./harness/pictures";
import { FAULTS, openSite } from "./site";

const DESKTOP = { width: 1440, height: 900 };
const PAGES = {
  overview: "/",
  services: "/services",
  stack: "/stacks/site",
  service: "/stacks/site/services/front",
  incidents: "/incidents",
};
const REMEDIES: Record<keyof typeof FAULTS, string> = {
  failing: "service rollback store",
  stopped: "service scale api 1",
  rejecting: "service rollback front",
};

const [directory, forDocs] = process.argv.slice(2);
assert(directory && forDocs, "usage: outage-screenshots.ts DIRECTORY DOCS_PICTURE");

await openSite();
const page = await signIn(await logIn("ada", "--role admin"), { deviceScaleFactor: 1.5 });
const outages = page.locator(".outage");

async function photograph(prefix: string): Promise<void> {
  for (const [name, path] of Object.entries(PAGES)) {
    await visit(page, path);
    for (const viewport of [NARROW, DESKTOP]) {
      await page.setViewportSize(viewport);
      for (const colorScheme of ["dark", "light"] as const) {
        await page.emulateMedia({ colorScheme });
        await sleep(SETTLE_MS / 2);
        await page.screenshot({ path: `${prefix}-${name}-${viewport.width}-${colorScheme}.png`, scale: "css" });
      }
    }
  }
  await page.setViewportSize(WIDE);
  await visit(page, "/");
  await sleep(SETTLE_MS);
}

await photograph(join(directory, "healthy"));
for (const name of ["failing", "stopped", "rejecting"] as const) {
  await FAULTS[name]();
  await shows(outages, "100 %", "Incident", "Undo");
  await photograph(join(directory, name));
  if (name === "failing") await publish(page, forDocs, WIDE.height);
  await warren(`${REMEDIES[name]} --stack site`);
  await counts(outages, 0);
}
await quit();
assert.deepEqual(problems, []);
console.log(`wrote ${directory} and ${forDocs}`);

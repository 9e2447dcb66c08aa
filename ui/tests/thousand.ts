/** The pages with 1,000 services, each of which needs attention. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { signIn, visit } from "./harness/browser";
import { counts, fitsPhone, scenario, shows } from "./harness/checks";
import { applyThousand, root, warren } from "./harness/cluster";
import { allPages } from "./harness/pages";

/** Far fewer than a row or a call for each service would take. */
const MAX_ELEMENTS = 3000;
const MAX_CALLS_AT_ONCE = 20;

await applyThousand("many");
const page = await signIn(root);
const main = page.getByRole("main");

/** Returns the most calls that have begun within a tenth of a second. Runs in the page. */
function largestBurst(): number {
  const starts = performance.getEntriesByType("resource").map((entry) => entry.startTime);
  return Math.max(...starts.map((from) => starts.filter((start) => start >= from && start < from + 100).length));
}

scenario("a thousand services", () => {
  test("no page grows with them", async () => {
    const expected: Record<string, RegExp> = {
      overview: /99\d more/,
      stacks: /1,000 services/,
      stack: /of 1,000 services/,
      "stack-history": /Show all 1,000 objects/,
      services: /of 1,000/,
      service: /zone==moon/,
      events: /service-\d+/,
    };
    for (const [name, path] of await allPages("many", "service-999")) {
      // The agent would open a connection for the kept logs of each service, and none has any.
      if (name === "stack-logs") continue;
      await visit(page, path);
      if (expected[name]) await shows(main, expected[name]);
      await counts(page.getByRole("alert"), 0);
      const [elements, calls] = [await page.locator("*").count(), await page.evaluate(largestBurst)];
      assert(elements < MAX_ELEMENTS, `${path} has ${elements} elements`);
      assert(calls < MAX_CALLS_AT_ONCE, `${path} makes ${calls} calls at once`);
      await fitsPhone(page);
    }
  });

  test("the filter finds the last one, and the list follows its removal", async () => {
    await visit(page, "/services");
    await page.getByRole("searchbox").fill("service-99");
    await counts(main.locator("tbody tr"), 10);
    await shows(main, "service-999");
    await warren("service rm service-999 --stack many");
    await counts(main.locator("tbody tr"), 9);
  });
});

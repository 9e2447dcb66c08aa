/** Three outages of a site whose front calls an API, which calls a store. Each is seen at once, and undone. */

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import type { Locator, Page } from "playwright-core";

import { card, NARROW, signIn, visit, WIDE } from "./harness/browser";
import { counts, fits, isAccessible, scenario, shows } from "./harness/checks";
import { eventually, logIn, warren } from "./harness/cluster";
import { FAULTS, openSite, untilSiteAnswers } from "./site";

await openSite();
const [deployer, viewer] = await Promise.all([
  logIn("dana", "--role deployer --stack site").then(signIn),
  logIn("vera", "--role viewer").then(signIn),
]);
const main = deployer.getByRole("main");
const outages = (page: Page) => page.locator(".outage");
const dialog = deployer.getByRole("dialog");

async function isOnFirstScreen(element: Locator): Promise<void> {
  const box = await element.boundingBox();
  assert(box && box.y + box.height <= (element.page().viewportSize()?.height ?? 0), `it is at ${JSON.stringify(box)}`);
}

/** Opens the overview, and undoes its one outage with two clicks. */
async function undo(button: string, verb: string): Promise<void> {
  await visit(deployer, "/");
  await main.getByRole("button", { name: `Undo: ${button}` }).click();
  await dialog.getByRole("button", { name: verb, exact: true, disabled: false }).click();
  await untilSiteAnswers();
  await counts(outages(deployer), 0);
  assert.equal(await deployer.title(), "Overview · Warren");
}

scenario("outages", () => {
  test("a broken release of an inner service is one card, on the first screen of each page that it touches", async () => {
    await visit(deployer, "/");
    await shows(main, "Nothing needs attention");
    await FAULTS.failing();
    await deployer.setViewportSize(NARROW);
    for (const path of ["/", "/stacks/site", "/stacks/site/services/front", "/stacks/site/services/store"]) {
      await visit(deployer, path);
      await shows(outages(deployer), /^site front fails/, "Culprit: store", "store was updated to revision 2 by root");
      await counts(outages(deployer), 1);
      await isOnFirstScreen(main.getByRole("button", { name: "Undo: roll store back" }));
      await fits(deployer);
      assert.match(await deployer.title(), /^⚠ site\/front failing · /);
      assert.doesNotMatch(await main.innerText(), /`/);
    }
    await isAccessible(deployer);
    await visit(deployer, "/stacks/site/services/bystander");
    await counts(outages(deployer), 0);
  });

  test("lists, nodes' cards and the map say in words what fails, and where it begins", async () => {
    await visit(deployer, "/services");
    await shows(
      main,
      "api site failing 1/1 front site failing 1/1 store site failing culprit 1/1 bystander site ready",
    );
    await visit(deployer, "/stacks");
    await shows(main, "site failing");
    await deployer.setViewportSize(WIDE);
    await visit(deployer, "/");
    await shows(deployer.locator(".node-card"), "store-1 failing");
    await shows(main, "Services working 1 of 4");
    await visit(deployer, "/stacks/site");
    await shows(deployer.locator(".map-culprit"), /^store 1\/1 failing culprit$/);
    await shows(deployer.locator(".map"), "front to api, towards the culprit", "api to store, towards the culprit");
    await shows(deployer.locator(".charts"), "store, revision 2: rolling update", "incident, caused by store");
    await isAccessible(deployer);
  });

  test("a viewer gets the command instead of the button", async () => {
    await shows(outages(viewer), "Undo with warren service rollback site/store");
    assert.equal(await outages(viewer).getByRole("button").count(), 0);
  });

  test("the incident has its sentence as its title, counts on, and leads to the culprit's log", async () => {
    await main.getByRole("link", { name: "Incident", exact: true }).click();
    await shows(deployer.getByRole("heading", { level: 1 }), /^front fails .*store/);
    await shows(card(deployer, "Cause"), "Undo: roll store back", /\d× ERROR request \d+: no such table/);
    const quoted = async () => Number(/(\d+)×\s+ERROR request \d+: no such table/.exec(await main.innerText())?.[1]);
    // More than the 20 s in which a record settles can bring.
    await eventually(async () => assert((await quoted()) > 200, "the count stands still"));
    await main.getByRole("link", { name: "Its log at the onset" }).click();
    await shows(main, "Ended", /store-1 node-0 ERROR request 1: no such table/);
  });

  test("the whole log is searched on the nodes, and the matches are downloaded", async () => {
    await visit(deployer, "/stacks/site/logs");
    await deployer.getByRole("textbox", { name: "Search the whole log" }).fill("REQUEST 12: NO SUCH");
    const [download] = await Promise.all([
      deployer.waitForEvent("download"),
      main.getByRole("button", { name: "Download" }).click(),
    ]);
    assert.equal(download.suggestedFilename(), "site.log");
    assert.match(
      await readFile(await download.path(), "utf8"),
      /^\S+Z store-1 node-0 \| ERROR request 12: no such table\n$/,
    );
    await main.getByRole("button", { name: "Search", exact: true }).click();
    await shows(main, "1 line", "Ended");
    await isAccessible(deployer);
  });

  test("two clicks on the overview mend the site, and no default brings the broken release back", async () => {
    await undo("roll store back", "Roll back");
    await visit(deployer, "/stacks/site/services/store");
    await main.getByRole("button", { name: "Roll back", exact: true }).first().click();
    await shows(dialog, /Revision 2 (was rolled back|did worse)/, "Roll back anyway");
    await counts(dialog.getByRole("button", { name: "Roll back", disabled: true }), 1);
    await isAccessible(deployer);
    await dialog.getByRole("button", { name: "Cancel" }).click();
  });

  test("a service that was scaled to 0 is the culprit, and is scaled back", async () => {
    await FAULTS.stopped();
    await visit(deployer, "/services");
    await shows(main, "api site no replicas culprit");
    await undo("scale api to 1", "Scale");
  });

  test("a release that rejects every request does not read as 0 % errors", async () => {
    await FAULTS.rejecting();
    await visit(deployer, "/services");
    await shows(main, /front site rejecting culprit .* \d+ % rejected/);
    await visit(deployer, "/");
    await shows(main, /Errors now, at worst \d+ % rejected/);
    await warren("service rollback front --stack site");
  });
});

/** The pages of a service that sleeps and wakes. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { card, signIn, visit } from "./harness/browser";
import { counts, isAccessible, scenario, shows } from "./harness/checks";
import { apply, BUSYBOX, manifest, root, warren } from "./harness/cluster";

const spec = {
  image: BUSYBOX,
  pullPolicy: "Never",
  init: true,
  command: ["httpd", "-f"],
  ports: [{ containerPort: 80 }],
};
await apply("blog", [manifest("Service", "web", { ...spec, autoscale: { idleAfter: "15s" } })]);
const page = await signIn(root);
const main = page.getByRole("main");

scenario("autoscaling", () => {
  test("a service is shown as asleep, and its charts mark each change", async () => {
    await visit(page, "/stacks/blog/services/web");
    await shows(main, "It is asleep", "fell asleep: idle for 15s");
    await main.getByRole("button", { name: "Scale" }).click();
    // With its present 0, it would never wake again.
    assert.equal(await page.getByRole("spinbutton").inputValue(), "1");
    await page.getByRole("button", { name: "Cancel" }).click();
    await warren("container exec --stack blog web -- true");
    await shows(main, "woke: a command runs in it");
    await counts(page.getByRole("figure", { name: "CPU" }).getByTitle("woke"), 1);
    await isAccessible(page);
    await visit(page, "/stacks/blog/services/web/settings");
    await shows(card(page, "Autoscaling"), "Replicas 0 to 1", "Sleeps after 15 s");
  });
});

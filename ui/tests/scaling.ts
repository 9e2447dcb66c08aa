/** The pages of a service that sleeps and wakes. */

import { test } from "node:test";

import { signIn, visit } from "./harness/browser";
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
    await warren("container exec --stack blog web -- true");
    await shows(main, "woke: a command runs in it");
    await counts(page.getByRole("figure", { name: "CPU" }).getByTitle("woke"), 1);
    await isAccessible(page);
  });
});

/** What a deployer and a viewer see and do from their own machine, with a service that is full of markup. */

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Request } from "playwright-core";

import { card, setHidden, signIn, visit } from "./harness/browser";
import { counts, fitsPhone, isAccessible, scenario, shows, tabTo } from "./harness/checks";
import { apply, BUSYBOX, eventually, json, logIn, manifest, running, warren } from "./harness/cluster";
import { serveDns } from "./shop/internet";

const API = "/stacks/team/services/api";
/** No page has an element of this kind. */
const MARKUP = `"><marquee>&amp;</marquee>`;
/** Of a host, and of a program. */
const NAME = "<marquee>.example";
const PASSWORD = "correct-horse";

const image = { image: BUSYBOX, pullPolicy: "Never" };
const SCRIPT = `trap exit TERM; echo plain; echo "$TEXT"; while :; do nslookup "$NAME" >/dev/null 2>&1; sleep 0.5; done`;

serveDns();
await apply("other", [manifest("Service", "ledger", { ...image, replicas: 0 })]);
await apply("team", [
  manifest("Service", "api", {
    ...image,
    command: ["sh", "-c", SCRIPT],
    env: { TEXT: MARKUP, NAME, PASSWORD: "first" },
    drainDelay: "100ms",
    updateConfig: { monitor: "100ms", maxSurge: "100%" },
  }),
  manifest("Service", "broken", { ...image, command: [NAME], restartPolicy: "never" }),
]);
await warren(["node", "label", "node-0", `note=${MARKUP}`]);
const page = await signIn(await logIn("dana", "--role deployer --stack team"));
const main = page.getByRole("main");

async function settle(): Promise<void> {
  await warren("service wait api --stack team --timeout 300");
}

/** Opens an action's dialog, fills it in and confirms it, with the keyboard alone. */
async function act(name: string, input?: string): Promise<void> {
  await tabTo(main.getByRole("button", { name, exact: true }).first());
  await page.keyboard.press("Enter");
  const dialog = page.getByRole("dialog", { name: `${name} api` });
  if (input !== undefined) {
    await tabTo(dialog.getByRole("spinbutton"));
    await page.keyboard.press("Control+A");
    await page.keyboard.type(input);
    await isAccessible(page);
  }
  await tabTo(dialog.getByRole("button", { name, exact: true, disabled: false }));
  await page.keyboard.press("Enter");
  await counts(dialog, 0);
}

/** Waits until two containers run, and both have this password. */
async function runsWith(password: string): Promise<void> {
  await settle();
  await eventually(async () => {
    const read = (id: string) =>
      warren(["container", "exec", "--stack", "team", id, "--", "sh", "-c", "printf $PASSWORD"]);
    assert.deepEqual(await Promise.all((await running("team", "api")).map(read)), [password, password]);
  });
}

scenario("remote operators", () => {
  test("a deployer sees only its stack, and reaches a service by keyboard", async () => {
    await shows(page.getByRole("banner"), "dana deployer");
    await tabTo(page.getByRole("banner").getByRole("link", { name: "Services" }));
    await page.keyboard.press("Enter");
    await shows(page.getByRole("table", { name: "Services" }), "api");
    assert.doesNotMatch(await main.innerText(), /ledger/);
    await tabTo(main.getByRole("link", { name: "api", exact: true }));
    await page.keyboard.press("Enter");
    await shows(main, "1 of 1 ready");
  });

  test("it scales and restarts", async () => {
    await act("Scale", "2");
    await shows(main, "2 of 2 ready");
    const before = await running("team", "api");
    assert.equal(before.length, 2);
    await act("Restart");
    await settle();
    await eventually(async () => assert((await running("team", "api")).every((id) => !before.includes(id))));
  });

  test("a viewer sees a canary, but no action and no password", async () => {
    const canary = "--strategy canary --canary-steps 50 --promotion manual --on-failure continue";
    await warren(
      `service update api --stack team --env PASSWORD=${PASSWORD} --container-label note=${MARKUP} ${canary}`,
    );
    await shows(card(page, "Deployment"), "Promote");

    const viewer = await signIn(await logIn("vera", "--role viewer"));
    const actions = viewer.getByRole("button", { name: /Scale|Restart|Promote|Roll back/ });
    await visit(viewer, API);
    await shows(card(viewer, "Deployment"), /canary/i);
    assert.equal(await actions.count(), 0);
    await visit(viewer, `${API}/revisions`);
    await shows(viewer.getByRole("main"), "PASSWORD", "dana");
    assert.equal(await actions.count(), 0);
    assert(!(await viewer.content()).includes(PASSWORD));
    await viewer.close();
  });

  test("the deployer promotes it, and rolls back", async () => {
    await act("Promote");
    await runsWith(PASSWORD);
    await act("Roll back");
    await runsWith("first");
  });

  test("it returns to a revision of its choice", async () => {
    await visit(page, `${API}/revisions`);
    const latest = page.getByRole("button", { name: /^Roll back to revision/ }).first();
    await latest.click();
    await page.getByRole("checkbox", { name: "Roll back anyway" }).check();
    await page.getByRole("dialog").getByRole("button", { name: "Roll back" }).click();
    await runsWith(PASSWORD);
  });

  test("markup in names, labels, errors and log lines stays text", async () => {
    const [node] = await json<[{ id: string }]>("node ls");
    for (const [path, text] of Object.entries({
      [`/stacks/team/services/${encodeURIComponent(MARKUP)}`]: MARKUP,
      "/stacks/team/services/broken": NAME,
      "/events?filter=marquee": NAME,
      [`/nodes/${node.id}`]: MARKUP,
      [API]: /(<|\\060)marquee(>|\\062)\.example/,
      [`${API}/revisions`]: MARKUP,
      [`${API}/logs`]: MARKUP,
    })) {
      await visit(page, path);
      await shows(main, text);
      assert.equal(await page.locator("marquee").count(), 0, path);
      await fitsPhone(page);
    }
    await page.getByRole("searchbox").fill("<marquee>&");
    await eventually(async () =>
      assert.deepEqual(new Set(await page.locator(".log-text").allInnerTexts()), new Set([MARKUP])),
    );
  });

  test("a page that was left, or is hidden, holds none of the browser's six connections", async () => {
    await visit(page, `${API}/revisions`);
    const open = new Set<Request>();
    let sent = 0;
    page.on("request", (request) => {
      open.add(request);
      // A hidden tab asks for them once a minute, for its title.
      if (!request.url().endsWith("/ListProblems")) sent++;
    });
    page.on("requestfinished", (request) => open.delete(request));
    page.on("requestfailed", (request) => open.delete(request));
    for (const [name, text] of Object.entries({ Containers: "api-1", Logs: "plain" })) {
      await main.getByRole("link", { name, exact: true }).click();
      await shows(main, text);
    }
    await eventually(() =>
      assert.deepEqual(
        [...open].map((it) => it.url().split("/").at(-1)),
        ["StreamLogs"],
      ),
    );

    await setHidden(page, true);
    await eventually(() => assert.equal(open.size, 0));
    const before = sent;
    await warren("service scale api 3 --stack team --wait --stable 2 --timeout 300");
    assert.equal(sent, before);
    await setHidden(page, false);
    await shows(main, "3 of 3 ready", "api-3 node-0 plain");
  });
});

/** The daily work of a viewer, a deployer and an admin on one stack. */

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";

import type { Locator, Page } from "playwright-core";

import { card, signIn, visit } from "./harness/browser";
import { counts, fitsPhone, isAccessible, scenario, shows } from "./harness/checks";
import { apply, BUSYBOX, cluster, eventually, logIn, manifest, root, running, warren } from "./harness/cluster";

const DB = "/stacks/team/services/db";
const FILL = "head -c 2097152 /dev/urandom >/data/rows";
const HISTORY = "/stacks/team/history";
const JOB = "/jobs?job=team/report";
const NODE = "/nodes/node-0";
const SECRET = "battery-staple";
const SPACE = /[\d.]+ \w*B of [\d.]+ \w*B/;

const image = { image: BUSYBOX, pullPolicy: "Never" };
const pem = await Promise.all(["shop.crt", "shop.key"].map((name) => readFile(join(cluster.directory, name), "utf8")));

/** Applies the stack, and waits until `db` runs with this password. */
async function deploy(password: string, ...others: object[]): Promise<void> {
  await apply("team", [
    manifest("Volume", "data", {}),
    manifest("Volume", "spare", {}),
    manifest("Secret", "key", { stringData: SECRET }),
    manifest("Secret", "site-tls", { stringData: pem.join("") }),
    manifest("Service", "db", {
      ...image,
      command: ["sh", "-c", `trap exit TERM; ${FILL}; httpd -p 8080; echo listening; while :; do sleep 0.2; done`],
      env: { PASSWORD: password },
      ports: [8080],
      volumes: ["data:/data"],
      secrets: ["key"],
      healthCheck: { type: "tcp", endpoint: "tcp://:8080", interval: "1s" },
      resources: { limits: { cpus: 0.5, memory: "64M" } },
      drainDelay: "100ms",
      updateConfig: { monitor: "100ms" },
    }),
    manifest("Job", "report", {
      ...image,
      command: ["echo", "reported"],
      schedule: "0 3 1 1 *",
      timeZone: "Europe/Berlin",
    }),
    manifest("Ingress", "site", {
      rules: [{ host: "shop.example.com", paths: [{ path: "/", serviceName: "db", servicePort: 8080 }] }],
      tls: { secretName: "site-tls" },
    }),
    ...others,
  ]);
  await warren("service wait db --stack team --timeout 300");
}

await deploy("first-horse");
const [viewer, deployer, admin] = await Promise.all([
  logIn("vera", "--role viewer").then(signIn),
  logIn("dana", "--role deployer --stack team").then(signIn),
  signIn(root),
  deploy("second-horse", manifest("Service", "extra", { ...image, replicas: 0 })),
]);

const main = (page: Page) => page.getByRole("main");
const button = (place: Locator, name: string) => place.getByRole("button", { name, exact: true, disabled: false });

/** Presses a button of the page, and returns the dialog that it opens. */
async function open(page: Page, name: string): Promise<Locator> {
  await button(main(page), name).click();
  return page.getByRole("dialog");
}

async function answer(dialog: Locator, name: string): Promise<void> {
  await button(dialog, name).click();
  await counts(dialog, 0);
}

scenario("a team", () => {
  test("a deployer reads a service's settings, with secrets only by name", async () => {
    await visit(deployer, `${DB}/settings`);
    await shows(card(deployer, "Container"), BUSYBOX, "sh -c 'trap exit TERM;");
    await shows(card(deployer, "Network"), "8080/tcp");
    await counts(card(deployer, "Network").locator('a[href="https://shop.example.com/"]'), 1);
    assert.doesNotMatch(await deployer.content(), /horse/);
    await button(main(deployer), "Show PASSWORD").click();
    await shows(card(deployer, "Environment"), "PASSWORD second-horse");
    await shows(card(deployer, "Mounts"), "/data volume data");
    await shows(card(deployer, "Secrets"), "key /run/secrets/key");
    await shows(card(deployer, "Health check"), "TCP on port 8080", "every 1 s");
    await shows(card(deployer, "Resources"), "Limits 0.5 cores, 64 MiB");
    assert(!(await deployer.content()).includes(SECRET));
    await fitsPhone(deployer);
  });

  test("a viewer sees that values are hidden, and no action", async () => {
    for (const [path, text] of Object.entries({
      [`${DB}/settings`]: /Command hidden.*PASSWORD hidden/,
      [HISTORY]: /PASSWORD\S* changed \(values hidden\)/,
      [JOB]: "Runs of report",
      [NODE]: "Disk in use",
    })) {
      await visit(viewer, path);
      await shows(main(viewer), text);
      assert.equal(await viewer.getByRole("button", { name: /Roll back|Run now|Drain|Activate/ }).count(), 0, path);
      assert.doesNotMatch(await viewer.content(), /horse|httpd/);
    }
  });

  test("it sees stacks on nodes, the use of disks, and a certificate that only an ingress has", async () => {
    await visit(viewer, "/");
    await shows(viewer.locator(".node-card"), "team db-1");
    await visit(viewer, "/nodes");
    await shows(viewer.getByRole("table", { name: "Nodes" }).locator(".meter").last(), SPACE);
    await visit(viewer, "/volumes");
    await shows(
      viewer.getByRole("table", { name: "Volumes" }),
      SPACE,
      "data team directory 2 MiB",
      "spare team directory –",
    );
    await visit(viewer, "/ingresses");
    await shows(card(viewer, "Certificates"), "site-tls team valid shop.example.com");
    await viewer.close();
  });

  test("the deployer runs a job, whose output joins the stack's logs", async () => {
    await visit(deployer, JOB);
    await shows(main(deployer), "0 3 1 1 * Europe/Berlin", "No runs");
    await answer(await open(deployer, "Run now"), "Run");
    await shows(card(deployer, "Runs of report"), "Run 1 succeeded");
    await visit(deployer, "/stacks/team/logs");
    await shows(deployer.getByRole("log"), "db-1 node-0 listening", "report-1 node-0 reported");
  });

  test("the rollback of a service names its target", async () => {
    await visit(deployer, DB);
    const dialog = await open(deployer, "Roll back");
    await shows(dialog, `It returns to revision 1 (${BUSYBOX})`);
    await answer(dialog, "Cancel");
  });

  test("the deployer reads the stack's history, and rolls back after seeing the plan", async () => {
    await visit(deployer, HISTORY);
    const latest = deployer.locator(".revisions > li").first();
    await shows(latest, "PASSWORD");
    assert.doesNotMatch(await deployer.content(), /horse/);
    await latest.getByRole("button", { name: /^Show .*PASSWORD/ }).click();
    await shows(latest, "Revision 2 apply", "service extra created", /service db updated.*first-horse.*second-horse/);

    const dialog = await open(deployer, "Roll back to revision 2");
    await shows(dialog, "It returns to revision 2", "No object will change");
    await answer(dialog, "Cancel");

    await open(deployer, "Roll back");
    await shows(dialog, "It returns to revision 1", "service extra will be removed", "service db will be updated");
    await isAccessible(deployer);
    assert.match(await warren("service ls --stack team"), /extra/);
    await answer(dialog, "Roll back");
    await shows(latest, /rollback to 1 .*by dana/, "service extra removed");
    assert.match(await warren("service inspect db --stack team --format json"), /first-horse/);

    await open(deployer, "Roll back to revision 2");
    await shows(dialog, "Revision 2 was rolled back", "Roll back anyway");
    await answer(dialog, "Cancel");
  });

  test("only the admin drains a node, after a warning about its volume, and activates it", async () => {
    await visit(deployer, NODE);
    await shows(deployer.locator(".meter", { hasText: "Disk in use" }), SPACE);
    assert.equal(await button(main(deployer), "Drain").count(), 0);

    await warren("service wait db --stack team --timeout 300");
    await visit(admin, NODE);
    const dialog = await open(admin, "Drain");
    await shows(dialog, "stops team/db-1, which cannot move: its volume data is on this node");
    await counts(button(dialog, "Drain"), 0);
    await dialog.getByRole("checkbox", { name: "Drain anyway" }).check();
    await answer(dialog, "Drain");
    await eventually(async () => assert.deepEqual(await running("team", "db"), []));
    await shows(main(admin), "ready, drained");

    await answer(await open(admin, "Activate"), "Activate");
    await eventually(async () => assert.equal((await running("team", "db")).length, 1));
  });
});

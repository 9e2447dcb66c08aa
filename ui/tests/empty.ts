/** Sessions, and the pages of a cluster on which nothing runs. */

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";

import { newPage, problems, signIn, visit } from "./harness/browser";
import { excuse, fitsPhone, isAccessible, scenario, shows } from "./harness/checks";
import { apply, BUSYBOX, cluster, eventually, manifest, root, warren } from "./harness/cluster";
import { startGateway } from "./harness/gateway";
import { allPages } from "./harness/pages";

const page = await signIn(root);
const main = page.getByRole("main");

scenario("an empty cluster", () => {
  test("a link works once, and leaves neither token nor cookie where a script could read them", async () => {
    const gateway = startGateway(root);
    const link = await gateway.link();
    const [first, second] = [await newPage(link), await newPage(link)];
    await visit(first, link);
    assert.equal(new URL(first.url()).hash, "");
    const cookies = await first.context().cookies();
    assert.deepEqual(
      cookies.map(({ httpOnly, sameSite }) => [httpOnly, sameSite]),
      [[true, "Strict"]],
    );

    await second.goto(link);
    await shows(second.getByRole("main"), "This link was used already", "warren ui");
    await isAccessible(second);
    await visit(second, await gateway.link());

    await first.getByRole("button", { name: "Sign out" }).click();
    await shows(first.getByRole("main"), "You are signed out");
    await first.reload();
    await shows(first.getByRole("main"), "You are signed out");
    await visit(second, "/nodes");

    gateway.stop();
    await shows(second.getByRole("main"), "warren ui does not answer", "node-0");
    await Promise.all([first.close(), second.close()]);
    excuse(/status of 401|net::ERR_/);
  });

  test("an open page says when its session has expired", async () => {
    const link = await startGateway(root, ["--session-ttl", "2s"]).link();
    const brief = await newPage(link);
    const [response] = await Promise.all([brief.waitForResponse("/session"), brief.goto(link)]);
    assert.equal(response.status(), 200);
    await shows(brief.getByRole("main"), "You are signed out");
    await brief.close();
    excuse(/status of 401/);
  });

  test("the CSP refuses inline styles, and these tests notice a violation", async () => {
    await main.evaluate((it) => it.setAttribute("style", "display: none"));
    assert(await main.isVisible());
    await eventually(() => assert.match(problems.join(), /Content Security Policy/));
    excuse(/Content Security Policy/);
  });

  test("pages load in a browser that was started with LANG=C, whose language is invalid", async () => {
    const tab = await page.context().newPage();
    await tab.addInitScript('Object.defineProperty(Navigator.prototype, "language", { get: () => "en-US@posix" })');
    await visit(tab, "/");
    await shows(tab.getByRole("main"), "node-0");
    await tab.close();
  });

  test("each page says which command fills it", async () => {
    const expected: Record<string, RegExp> = {
      overview: /No services.* warren /,
      stacks: /No stacks.* warren /,
      stack: /no such stack.* warren /,
      "stack-logs": /no such stack.* warren /,
      "stack-history": /no such stack.* warren /,
      services: /No services.* warren /,
      nodes: /node-0/,
      node: /No containers.* warren /,
      ingresses: /No ingresses.* warren ingress create .*No certificates.* warren certificate create/,
      jobs: /No jobs.* warren job run/,
      volumes: /No volumes.* warren volume create/,
      backups: /Backups are off.* warren backup enable/,
      incidents: /No incidents/,
      events: /node-0/,
    };
    for (const [name, path] of await allPages("shop", "web")) {
      await visit(page, path);
      await shows(main, expected[name] ?? /no such service.* warren /);
      await fitsPhone(page);
      if (name === "overview") await isAccessible(page);
    }
  });

  test("an open page follows a service without containers from its creation to its removal", async () => {
    await visit(page, "/stacks/shop/services/web");
    await apply("shop", [manifest("Service", "web", { image: BUSYBOX, pullPolicy: "Never", replicas: 0 })]);
    await shows(main, "0 of 0 ready", "No container was stopped in this window");
    assert.doesNotMatch(await main.innerText(), /service restart/);
    await isAccessible(page);
    for (const [name, text] of Object.entries({
      Containers: "warren service scale",
      Logs: "No output",
      Revisions: "Revision 1",
    })) {
      await main.getByRole("link", { name, exact: true }).click();
      await shows(main, text);
    }
    await warren("service rm web --stack shop");
    await shows(main, "This service was deleted");
  });

  test("the dialog warns before a volume gets a second writer", async () => {
    await warren("volume create data --stack shop");
    await warren(`service create db --stack shop --image ${BUSYBOX} --replicas 0 --mount data:/data`);
    await visit(page, "/stacks/shop/services/db");
    await main.getByRole("button", { name: "Scale" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Replicas").fill("1");
    assert.doesNotMatch(await dialog.innerText(), /volume data/);
    await dialog.getByLabel("Replicas").fill("2");
    await shows(dialog, "all replicas of db write to volume data");
  });

  test("an open page follows a backup", async () => {
    await visit(page, "/backups");
    const password = join(cluster.directory, "password");
    await writeFile(password, "secret");
    await warren(`backup enable --repository ${join(cluster.directory, "repository")} --password-file ${password}`);
    await warren("backup run");
    await shows(page.getByRole("table", { name: "Backups" }), /succeeded.* KiB.*\d m?s/);
    await isAccessible(page);
    await fitsPhone(page);
    await visit(page, "/backups?backup=0123456789");
    await shows(page.getByRole("main"), /There is no backup 0123456789/);
  });
});

/** The shared web UI with links: what its sessions may do, what it keeps out, and the loss of a manager. */

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";

import { excuse, scenario, shows } from "./harness/checks";
import { apply, BUSYBOX, cluster, eventually, json, leader, logIn, manifest, rootOn, warren } from "./harness/cluster";
import { callFrom, CERTIFICATE, enableUi, HOST, KEY, ORIGIN, phone, send } from "./harness/shared";

await assert.rejects(warren("ui link"), /is off/);
await enableUi();
await apply("shop", [
  manifest("Service", "web", { image: BUSYBOX, pullPolicy: "Never", replicas: 0, env: { PASSWORD: "c4n4ry" } }),
]);
const link = (await warren("ui link", await logIn("ada", "--role admin"))).trim();
const page = await phone(link);

scenario("the shared web UI", () => {
  test("a link works once, and only over HTTPS", async () => {
    await shows(page.getByRole("main"), "Services working");
    const again = await phone(link);
    await shows(again.getByRole("alert"), "used already");
    await again.getByRole("button", { name: "Sign in" }).click();
    await shows(again.getByRole("alert"), "no single sign-on");
    await again.goto(`http://${HOST}/nodes`);
    assert.equal(again.url(), `${ORIGIN}/nodes`);
    excuse(/status of 40[34]|request to http:/);
  });

  test("a viewer gets a link too, and the certificate and a limit on addresses stay until they are changed", async () => {
    const viewer = await phone((await warren("ui link", await logIn("vera", "--role viewer"))).trim());
    await shows(viewer.getByRole("main"), "Services working");
    await viewer.context().close();

    const enable = `ui enable --host ${HOST} --cert ${CERTIFICATE} --key ${KEY}`;
    await warren(`${enable} --allow ${cluster.router}/32`);
    assert((await warren(enable)).includes(`for ${cluster.router}/32`));
    assert.match(await warren(`ui enable --host ${HOST} --allow all`), /for all addresses\nit keeps its certificate/);
    assert.doesNotMatch(await warren("ingress inspect warren-ui/warren-ui --format json"), /"autoIssue": *true/);
  });

  test("the managers allow an admin's session only what a page may do, also without the gateway", async () => {
    // A link's secret in an operator's token gives the command line the certificate that a node would have.
    const printed = await warren("operator create unused --role viewer");
    const [, start = "", address = ""] = /(WRN-1-\w+-)\w+ warren login (\S+)/.exec(printed) ?? [];
    const [, secret = ""] = (await warren("ui link")).trim().split("=");
    const stolen = { WARREN_IDENTITY: join(cluster.directory, "stolen") };
    await warren(`login --token ${start}${secret} ${address}`, stolen);

    const shown = await warren("service inspect shop/web --format json", stolen);
    assert(shown.includes("PASSWORD") && !shown.includes("c4n4ry"), shown);
    const restarted = await callFrom(
      page,
      "Deployments/RestartService",
      Uint8Array.of(0x0a, 8, ...Buffer.from("shop/web")),
    );
    assert(restarted.includes("PASSWORD") && !restarted.includes("c4n4ry"), restarted);
    for (const command of [
      "secret ls",
      "service update shop/web --env A=1",
      "operator create evil",
      "ui link",
      "node label node-0 zone=trusted",
    ]) {
      await assert.rejects(warren(command, stolen), /the web UI cannot/, command);
    }
  });

  test("a deployer can neither take its host nor serve it", async () => {
    const deployer = await logIn("dana", "--role deployer --stack shop --stack warren-ui");
    await assert.rejects(warren("ingress rm warren-ui/warren-ui", deployer), /stack of the web UI/);
    const file = join(cluster.directory, "claim.yaml");
    const tls = { autoIssue: true };
    for (const [host, path] of [
      [HOST, { path: "/login", respond: {} }],
      ["other.example.com", { webUi: true }],
    ] as const) {
      await writeFile(file, JSON.stringify(manifest("Ingress", "claim", { rules: [{ host, paths: [path] }], tls })));
      await assert.rejects(warren(`apply --stack shop --file ${file}`, deployer), /web UI|warren-ui/);
    }
  });

  test("an application on a sibling host can neither read, set nor use a session", async () => {
    await warren(`certificate create shop --stack shop --cert ${CERTIFICATE} --key ${KEY}`);
    const rules = [{ host: "shop.example.com", paths: [{ respond: { body: "shop", contentType: "text/html" } }] }];
    await apply("shop", [manifest("Ingress", "shop", { rules, tls: { secretName: "shop" } })]);
    const sibling = await page.context().newPage();
    const loaded = await eventually(() => sibling.goto("https://shop.example.com/"));
    assert.equal((await loaded?.request().allHeaders())?.cookie, undefined);

    await sibling.evaluate('document.cookie = "__Host-warren-session=x; Domain=example.com; Path=/; Secure"');
    assert.deepEqual(
      (await page.context().cookies()).map(({ domain, httpOnly }) => [domain, httpOnly]),
      [[HOST, true]],
    );
    const headers = { Origin: "https://shop.example.com" };
    assert.equal((await send("/session", { method: "DELETE", headers })).status, 403);
    assert.match(await callFrom(page, "Operators/GetCaller"), /ada/);
    await sibling.close();
    excuse(/shop.example.com/);
  });

  test("signing out does not wait for the managers", async () => {
    const leaving = await phone((await warren("ui link")).trim());
    await shows(leaving.getByRole("main"), "Services working");
    const signal = (name: string) => cluster.machines.forEach(({ managerPid }) => process.kill(managerPid, name));
    signal("SIGSTOP");
    try {
      await leaving.getByRole("button", { name: "Sign out" }).click();
      assert.equal(await leaving.evaluate(() => localStorage.getItem("warren-session-key")), null);
    } finally {
      signal("SIGCONT");
    }
    await shows(leaving.getByRole("main"), "Sign in");
    await leaving.context().close();
    await eventually(() => warren("cluster health"));
    excuse(/status of (401|503)/);
  });

  test("a flood of sign-ins is refused, and writes nothing", async () => {
    const lastEntry = async () => (await json<{ lastLogIndex: string }>("cluster info")).lastLogIndex;
    const address = cluster.machines.at(-1)?.address;
    // The nodes may still be reporting on the last ingress.
    await eventually(async () => {
      const before = await lastEntry();
      const attempts = Array.from({ length: 100 }, () =>
        send("/session", { method: "POST", body: "a".repeat(26), address }),
      );
      const refused = (await Promise.all(attempts)).filter(({ status }) => status === 429);
      assert(before && refused.length > 50, `${refused.length} were refused at once`);
      assert.equal(await lastEntry(), before);
    });
  });

  test("a session works at each node, outlives the leader, and ends with its operator", async () => {
    const lost = await leader();
    process.kill(lost.managerPid, "SIGKILL");
    const cookie = (await page.context().cookies())[0] ?? assert.fail("there is no cookie");
    const key = await page.evaluate(() => localStorage.getItem("warren-session-key") ?? "");
    const headers = { Cookie: `${cookie.name}=${cookie.value}`, "Content-Type": "application/grpc-web+proto" };
    const call = (address: string, own: string) =>
      send("/warren.v1.Operators/GetCaller", {
        method: "POST",
        headers: { ...headers, "warren-session-key": own },
        body: "\0".repeat(5),
        address,
      });
    for (const { address } of cluster.machines) {
      await eventually(async () => assert.match((await call(address, key)).text, /ada/));
      assert.equal((await call(address, "")).status, 401);
    }

    const survivor = rootOn(cluster.machines.find((machine) => machine !== lost) ?? lost);
    await eventually(() => warren("operator rm ada", survivor));
    await shows(page.getByRole("main"), "Sign in");

    await warren("ui link", survivor);
    await assert.rejects(warren("ui enable --host warren.example.org", survivor), /not for warren.example.org/);
    assert.notDeepEqual(await json("session ls", survivor), []);
    await warren("ui enable --host other.example.com", survivor);
    assert.deepEqual(await json("session ls", survivor), [], "sessions end with their host");

    await warren("ui link", survivor);
    await warren("ui disable", survivor);
    assert.deepEqual(await json("session ls", survivor), []);
    excuse(/status of 40[14]/);
  });
});

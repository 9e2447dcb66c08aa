/** From an alarm on a phone to the undo, with single sign-on; and what a sign-in refuses. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { json as readJson } from "node:stream/consumers";
import { test } from "node:test";

import type { Page } from "playwright-core";

import { counts, excuse, fits, isAccessible, scenario, shows } from "./harness/checks";
import { cluster, eventually, execute, json, warren, type Identity } from "./harness/cluster";
import { CLIENT_SECRET, enterName, ISSUER, pipelineToken, rotateKey, server, userInfo } from "./harness/provider";
import { CA, callFrom, enableUi, ORIGIN, phone, send } from "./harness/shared";
import { FAULTS, openSite, untilSiteAnswers } from "./site";

const links: string[] = [];
const webhook = createServer((request, response) => {
  void readJson(request).then((sent) => {
    links.push(...(sent as { notifications: { link: string }[] }).notifications.map(({ link }) => link));
    response.end();
  });
});
await once(webhook.listen(9000, cluster.router).unref(), "listening");

const secretFile = join(cluster.directory, "client-secret");
await writeFile(secretFile, `${CLIENT_SECRET}\r\n`);
const ENABLE = ["sso", "enable", "--issuer", ISSUER, "--ca-file", CA];
const RULES = ["--rule", "deployer:site if groups=dev", "--rule", "viewer if email=*@example.com"];
const OF_PIPELINES = [
  ...ENABLE,
  "--audience",
  "pipelines",
  "--rule",
  "deployer:site if repository=acme/site and ref=refs/heads/main",
];

await Promise.all([openSite(), enableUi()]);
const enabled = await warren([
  ...ENABLE,
  "--client-id",
  "warren",
  "--cli-client-id",
  "warren-cli",
  "--client-secret-file",
  secretFile,
  ...RULES,
]);
const LOGIN = /warren (login --sso .*)/.exec(enabled)?.[1] ?? assert.fail(enabled);

const sessions = () => json<{ name: string }[]>("session ls");
const identity = (name: string): Identity => ({ WARREN_IDENTITY: join(cluster.directory, name) });
const logInPipeline = (token: string) => warren(LOGIN, { ...identity("pipeline"), WARREN_ID_TOKEN: token });

async function signIn(url: string, name: string): Promise<Page> {
  const page = await phone(url);
  await page.getByRole("button", { name: "Sign in" }).click();
  await enterName(page, name);
  return page;
}

/** Closes pages. They have visited the provider, and have been refused on purpose. */
async function close(...pages: Page[]): Promise<void> {
  await Promise.all(pages.map((page) => page.context().close()));
  excuse(new RegExp(`^request to (${ISSUER}|${ORIGIN}|http://127.0.0.1)|status of 40[0134]`));
}

scenario("single sign-on", () => {
  test("a notification's link leads through the sign-in to the undo, which a viewer is refused", async () => {
    await warren(`notifier create phone --type webhook --url http://${cluster.router}:9000/`);
    await FAULTS.failing();
    const link = await eventually(() => links.find((it) => it.includes("/incidents/")) ?? assert.fail(links.join()));

    const viewer = await signIn(link, "vera");
    await shows(viewer.getByRole("main"), "warren service rollback site/store");
    await counts(viewer.getByRole("button", { name: /Undo/ }), 0);
    const store = Uint8Array.of(0x0a, 10, ...Buffer.from("site/store"));
    assert.match(await callFrom(viewer, "Deployments/RollbackService", store), /role viewer may not roll back/);

    const deployer = await signIn(link, "dana");
    await deployer.getByRole("button", { name: "Undo: roll store back" }).click();
    assert.equal(deployer.url(), link);
    await fits(deployer);
    await deployer.getByRole("dialog").getByRole("button", { name: "Roll back", exact: true, disabled: false }).click();
    await untilSiteAnswers();
    assert.match(await warren("events --stack site"), /store .*dana@example.com/);

    await warren("session rm dana@example.com");
    await shows(deployer.getByRole("main"), "Sign in");
    await isAccessible(deployer);
    await viewer.getByRole("button", { name: "Sign out" }).click();
    await eventually(async () => assert.deepEqual(await sessions(), []));
    await close(viewer, deployer);
  });

  test("without a rule that matches, nobody gets in, and the page says why", async () => {
    const page = await signIn(ORIGIN, "mallory");
    await shows(page.getByRole("alert"), "groups", "verified");
    assert.deepEqual(await sessions(), []);
    await close(page);
  });

  test("while the provider's UserInfo fails, so does the sign-in, with that cause", async () => {
    userInfo.isDown = true;
    const page = await signIn(ORIGIN, "dana");
    await shows(page.getByRole("alert"), "/me: HTTP status 500").finally(() => (userInfo.isDown = false));
    assert.deepEqual(await sessions(), []);
    await close(page);
    excuse(/status of 503/);
  });

  test("a response works only in the tab that has asked for it, only once, and leads to no other site", async () => {
    const page = await phone(`${ORIGIN}//evil.example.org/`);
    const completed = page.waitForRequest(
      (request) => request.method() === "POST" && request.url().endsWith("/signed-in"),
    );
    await page.getByRole("button", { name: "Sign in" }).click();
    await enterName(page, "dana");
    const body = (await completed).postData() ?? "";
    await shows(page.getByRole("main"), "There is no page at this address");
    assert.equal(new URL(page.url()).origin, ORIGIN);

    const post = (proof: string) =>
      send("/signed-in", { method: "POST", headers: { "Content-Type": "application/json" }, body: proof });
    assert.match((await post(body)).text, /invalid_grant/);
    assert.match((await post(body.replace(ISSUER, "https://other.example.org"))).text, /another issuer/);

    const other = await phone(ORIGIN);
    await other.getByRole("button", { name: "Sign in" }).click();
    await other.locator("input[name=name]").waitFor();
    await other.goto(`${ORIGIN}/signed-in?code=stolen&state=wrong`);
    await shows(other.getByRole("alert"), "not begun in this tab");
    assert.equal((await sessions()).length, 1);
    await close(page, other);
  });

  test("the command line signs in with a browser, also after the provider has rotated its key", async () => {
    rotateKey();
    const dana = identity("dana");
    await eventually(async () => {
      const login = execute(cluster.program, [...LOGIN.split(" "), "--no-browser"], { env: dana });
      let said = "";
      login.child.stderr?.on("data", (chunk: Buffer) => (said += chunk.toString()));
      const page = await phone(await eventually(() => /(https:\S+)\n/.exec(said)?.[1] ?? assert.fail(said)));
      await enterName(page, "dana");
      assert.match((await login.finally(() => close(page))).stdout, /^logged in as dana@example.com, deployer/);
    });
    await warren("service scale site/bystander 2", dana);
    await assert.rejects(warren("operator ls", dana), /needs the role admin/);
    await warren("ui link", dana);
    const count = (await sessions()).length;
    await warren("logout", dana);
    assert.equal((await sessions()).length, count - 2, "its link ends with it");
  });

  test("a pipeline's token works once, for its repository and branch, and its session expires", async () => {
    await warren(OF_PIPELINES);
    const token = pipelineToken();
    await logInPipeline(token);
    await warren("service scale site/bystander 1", identity("pipeline"));
    const unsigned = `${Buffer.from('{"alg":"none"}').toString("base64url")}.${pipelineToken().split(".")[1] ?? ""}.`;
    for (const [wrong, why] of [
      [token, /used before/],
      [unsigned, /ID token/],
      [pipelineToken({ ref: "refs/heads/fork" }), /ref/],
      [pipelineToken({ aud: "warren" }), /audience/],
      [pipelineToken({ iss: "https://other.example.org" }), /issuer/],
      [pipelineToken({ exp: 1 }), /Expired/],
    ] as const) {
      await assert.rejects(logInPipeline(wrong), ({ stderr }: { stderr: string }) => why.test(stderr));
    }

    await warren([...OF_PIPELINES, "--session-ttl", "5s"]);
    await assert.rejects(warren("service ls", identity("pipeline")), /session has ended/);
    await logInPipeline(pipelineToken());
    await eventually(async () => assert((await sessions()).every(({ name }) => !name.endsWith("@ci"))));
    await eventually(() => assert.rejects(warren("service ls", identity("pipeline")), /run `warren login --sso`/));
  });

  test("while the provider is down, root's links work", async () => {
    server.close().closeAllConnections();
    const page = await phone((await warren("ui link")).trim());
    await shows(page.getByRole("main"), "Services working");
    await warren("sso disable");
    assert.deepEqual(
      (await sessions()).map(({ name }) => name),
      ["root"],
    );
    await close(page);
  });
});

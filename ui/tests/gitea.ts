/** Single sign-on with Gitea, whose path is the argument. Its teams are the groups. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { after, test } from "node:test";

import { excuse, scenario, shows } from "./harness/checks";
import { cluster, eventually, execute, json, warren } from "./harness/cluster";
import { CA, CERTIFICATE, enableUi, KEY, ORIGIN, phone } from "./harness/shared";

const PROGRAM = process.argv[2] ?? assert.fail("usage: gitea.ts GITEA");
const ISSUER = `https://${cluster.router}:3000`;
const PASSWORD = "correct-horse";

const settings = join(cluster.directory, "app.ini");
await writeFile(
  settings,
  `RUN_USER = root\nI_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true\nWORK_PATH = ${cluster.directory}/gitea
[server]\nPROTOCOL = https\nROOT_URL = ${ISSUER}/\nHTTP_ADDR = ${cluster.router}\nCERT_FILE = ${CERTIFICATE}\nKEY_FILE = ${KEY}
OFFLINE_MODE = true\nDISABLE_SSH = true\n[database]\nDB_TYPE = sqlite3\n[security]\nINSTALL_LOCK = true\n`,
);
const env = { PATH: process.env.PATH, HOME: cluster.directory, USER: "root" };
const gitea = (line: string) => execute(PROGRAM, ["--config", settings, ...line.split(" ")], { env });
await gitea("migrate");
await gitea(
  `admin user create --username gus --password ${PASSWORD} --email gus@example.com --must-change-password=false`,
);
const server = spawn(PROGRAM, ["--config", settings, "web"], { env, stdio: "ignore" });

async function create<T>(path: string, object: object): Promise<T> {
  const options = ["-fsS", "--cacert", CA, "--user", `gus:${PASSWORD}`, "--json", JSON.stringify(object)];
  return JSON.parse((await execute("curl", [...options, `${ISSUER}/api/v1/${path}`])).stdout) as T;
}

scenario("Gitea", () => {
  after(() => server.kill());

  test("a member of a team gets its role", async () => {
    await enableUi();
    await eventually(() => create("orgs", { username: "acme" }));
    const application = { name: "Warren", confidential_client: true, redirect_uris: [`${ORIGIN}/signed-in`] };
    const client = await create<{ client_id: string; client_secret: string }>("user/applications/oauth2", application);
    const secret = join(cluster.directory, "client-secret");
    await writeFile(secret, client.client_secret);
    const enable = `sso enable --issuer ${ISSUER} --ca-file ${CA} --client-id ${client.client_id} --client-secret-file ${secret}`;
    await warren([...enable.split(" "), "--rule", "admin if groups=acme:owners"]);

    const page = await phone(`${ORIGIN}/nodes`);
    await page.getByRole("button", { name: "Sign in" }).click();
    await page.locator("#user_name").fill("gus");
    await page.locator("#password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "Authorize Application" }).click();
    await shows(page.getByRole("main"), "node-0");
    assert.equal(page.url(), `${ORIGIN}/nodes`);
    const sessions = await json<{ name: string; role: string }[]>("session ls");
    assert.deepEqual(
      sessions.map(({ name, role }) => [name, role]),
      [["gus@example.com", "OPERATOR_ROLE_ADMIN"]],
    );
    excuse(new RegExp(ISSUER));
  });
});

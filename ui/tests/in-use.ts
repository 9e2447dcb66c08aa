/** The pages of the demo shop on three nodes, before and after its leader is killed. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { card, NARROW, signIn, visit, WIDE } from "./harness/browser";
import { counts, fitsPhone, isAccessible, scenario, shows, tabTo } from "./harness/checks";
import { cluster, eventually, leader, logIn, rootOn, warren } from "./harness/cluster";
import { allPages } from "./harness/pages";
import { openShop, startCanary } from "./shop/shop";

const WEB = "/stacks/shop/services/web";

const operator = await logIn("ada", "--role admin");
await openShop();
await warren("service scale web 2 --stack shop --wait --timeout 300");
await startCanary();
const page = await signIn(operator);
const main = page.getByRole("main");
const pages = new Map(await allPages("shop", "web"));

const edge = (from: string, to: string) => page.locator(`.map-edge[data-from="${from}"][data-to="${to}"]`);
const chart = (name: string) => page.getByRole("figure", { name, exact: true });

/** Whether a canvas has a pixel in one of the heatmaps' colours. Runs in the page. */
function hasHeat(canvas: HTMLCanvasElement): boolean {
  const legend = canvas.closest("figure")?.querySelectorAll(".chart-shades b") ?? [];
  const shades = new Set([...legend].map((shade) => getComputedStyle(shade).backgroundColor));
  const pixels = canvas.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height).data ?? [];
  for (let at = 0; at < pixels.length; at += 4) {
    if (pixels[at + 3] === 255 && shades.has(`rgb(${pixels.slice(at, at + 3).join(", ")})`)) return true;
  }
  return false;
}

scenario("a cluster in use", () => {
  test("lists show the cluster's objects, and fit a phone", async () => {
    const expected = {
      overview: ["node-0", "node-1", "node-2", /Needs attention.*web/],
      stacks: [/shop .*7 services/, "analytics"],
      services: ["catalog", "reports", "MiB"],
      nodes: ["node-0", "node-1", "node-2", "leader"],
      node: [/zone=eu-\d/, /[a-z]-\d shop running/],
      ingresses: ["storefront", "api.shop.example.com", "shop-tls"],
      jobs: [/migrate .*succeeded/, "*/2 * * * * UTC"],
      volumes: [/db-data .*node-\d/],
      events: ["deployment.", "container."],
    };
    for (const [name, texts] of Object.entries(expected)) {
      await visit(page, pages.get(name) ?? assert.fail(name));
      await shows(main, ...texts);
      if (name === "node") await shows(page.getByRole("table", { name: "Containers" }), /\d % [\d.]+ MiB/);
      await fitsPhone(page);
      if (name === "overview") await isAccessible(page);
    }
  });

  test("the map has the connections that the services make, and marks those that fail", async () => {
    await visit(page, "/stacks/shop");
    const calls = {
      web: ["catalog", "cart", "checkout"],
      catalog: ["cache", "db"],
      cart: ["cache"],
      checkout: ["db", "payments"],
    };
    for (const [from, targets] of Object.entries(calls)) {
      for (const to of targets) await shows(edge(from, to), /\d\/s.*\d [µm]s/);
    }
    await shows(edge("payments", "api.bank.example"), /\d % refused/);
    await shows(page.locator('.map-edge[data-from*="reports"][data-to="catalog"]'), /\d\/s/);
    await counts(edge("web", "db"), 0);
    await isAccessible(page);
    await fitsPhone(page);
    await tabTo(page.locator('a.map-vertex[data-name="payments"]'));
    await page.keyboard.press("Enter");
    await shows(page.getByRole("heading", { level: 1 }), "payments");
    await shows(main, "api.bank.example");
  });

  test("a phone shows the whole map", async () => {
    await visit(page, "/stacks/shop");
    await page.setViewportSize(NARROW);
    const frame = page.locator(".map-frame:has(.map-vertical)");
    const cutOff = () => frame.evaluate(({ scrollWidth, clientWidth }) => scrollWidth - clientWidth);
    await eventually(async () => assert.equal(await cutOff(), 0));
    // So narrow that the text is too small with any layout.
    await page.setViewportSize({ ...NARROW, width: 280 });
    await main.getByRole("button", { name: "Enlarge" }).click();
    await eventually(async () => assert((await cutOff()) > 0));
    await page.setViewportSize(WIDE);
  });

  test("a service has findings, charts, heatmaps, and its canary against the old containers", async () => {
    await page.emulateMedia({ colorScheme: "dark" });
    await visit(page, `${WEB}?window=15m`);
    await shows(card(page, "Findings"), "search.internal");
    await shows(card(page, "Failing names"), "search.internal");
    await shows(card(page, "Routes"), "Usually", /\/.*\d ms/);
    await shows(card(page, "Deployment"), /canary/i, "25 %", "Promote");
    await shows(page.getByRole("table", { name: "New against old" }), /Failed requests\D*([\d.]+ % of \S+ ){2}/);
    for (const name of ["Requests", "Latency", "Memory"])
      await shows(chart(name).locator(".chart-readout strong"), /[1-9]/);
    for (const name of ["Create time", "Start time", "Stop time", "DNS lookup time"]) {
      await eventually(async () =>
        assert(await chart(name).locator("canvas").evaluate(hasHeat), `${name} has no cell`),
      );
    }
    await tabTo(chart("Requests").getByRole("slider"));
    await page.keyboard.press("ArrowLeft");
    await shows(chart("DNS lookup time").locator(".chart-cursor"), /\d:\d\d/);
    await isAccessible(page);
    await fitsPhone(page);
  });

  test("a service without an ingress has charts of the requests that it serves", async () => {
    await visit(page, "/stacks/shop/services/cart?window=15m");
    await shows(chart("Requests"), "from any client");
    await shows(chart("Latency").locator(".chart-readout strong"), /[1-9]/);
  });

  test("an outage is listed as an incident, whose page has its cause and charts", async (context) => {
    context.after(() => warren("service scale cache 1 --stack shop --wait --timeout 300"));
    await warren("service scale cache 0 --stack shop");
    await page.getByRole("banner").getByRole("link", { name: "Incidents" }).click();
    const row = main.getByRole("row", { name: /ongoing.*cache/ }).first();
    await shows(row, "cache");
    await isAccessible(page);
    await fitsPhone(page);
    await row.getByRole("link").first().click();
    await shows(card(page, "Cause"), /cache was scaled to 0/);
    await shows(chart("Requests"), "total", "failed");
    await shows(chart("Latency"), "p50", "p99");
    await isAccessible(page);
    await fitsPhone(page);
    await visit(page, WEB);
    await shows(page.locator(".outage"), "Culprit: cache", "Incident");
  });

  test("a service's tabs have timelines, differences, and the logs of all replicas", async () => {
    await visit(page, WEB);
    await main.getByRole("link", { name: "Containers", exact: true }).click();
    await shows(
      page.getByRole("table", { name: /^Timeline of web-/ }),
      /create .*s kernel/,
      /start process .*s kernel/,
    );
    await fitsPhone(page);
    await main.getByRole("link", { name: "Revisions", exact: true }).click();
    await shows(main.locator("del"), "shop:2.4.0");
    await shows(main.locator("ins"), "shop:2.5.0");
    await fitsPhone(page);
    await main.getByRole("link", { name: "Logs", exact: true }).click();
    await shows(page.getByRole("log"), /web-1 node-\d INFO GET/, /web-2 node-\d INFO GET/);
    await fitsPhone(page);
  });

  test("open pages go on after the leader is killed, and name the gap", async () => {
    const old = await leader();
    const survivor = rootOn(cluster.machines.find((it) => it !== old) ?? assert.fail("there is one machine"));
    const local = await signIn(survivor);
    await visit(local, `${WEB}?window=15m`);
    process.kill(old.managerPid, "SIGKILL");

    await eventually(() => warren("service scale web 5 --stack shop", survivor));
    await shows(local.getByRole("main"), "of 5 ready");
    await shows(local.locator(".chart-gap"), /leader/);
    await shows(local.getByRole("figure", { name: "Requests" }).locator(".chart-readout strong"), /[1-9]/);
    await shows(main, "of 5 ready");
    await shows(page.getByRole("log"), /web-5 node-\d INFO GET/);
    await shows(page.getByRole("banner"), "Live");
  });
});

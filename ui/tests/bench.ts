/** `cargo xtask bench ui`: the pages' size, their time to first content, and what they cost the manager. */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

import { newPage, quit, setHidden, signIn, visit } from "./harness/browser";
import { apiCalls, applyThousand, cluster, root } from "./harness/cluster";
import { startGateway } from "./harness/gateway";
import { allPages } from "./harness/pages";
import { openShop } from "./shop/shop";

const ROUNDS = 5;
const WATCH_S = 10;

function report(what: string, figure: number, rest: string): void {
  console.log(`  ${what.padEnd(42)}  ${figure.toFixed(1).padStart(8)} ${rest}`);
}

function median(samples: number[]): number {
  return samples.toSorted((a, b) => a - b)[samples.length >> 1] ?? NaN;
}

/** Adds up the files that the pages load, as they are transferred. */
async function measureSize(link: string): Promise<void> {
  const page = await newPage(link);
  const files = new Map<string, number>();
  await visit(page, link);
  for (const [, path] of await allPages("shop", "web")) {
    await visit(page, path);
    const loaded = await page.evaluate(() =>
      performance
        .getEntries()
        .filter((entry) => entry instanceof PerformanceResourceTiming)
        .filter((entry) => entry.initiatorType !== "fetch")
        .map((entry) => [entry.entryType === "navigation" ? "/" : entry.name, entry.encodedBodySize] as const),
    );
    for (const [name, bytes] of loaded) files.set(name, Math.max(bytes, files.get(name) ?? 0));
  }
  await page.context().close();
  report(
    `all pages, ${files.size} files, compressed`,
    [...files.values()].reduce((a, b) => a + b) / 1000,
    "KB  (goal: 150)",
  );
}

/** Follows a link with an empty cache. Returns the milliseconds until the first paint, and the first frame with all data. */
async function load(link: string): Promise<{ paint: number; data: number }> {
  const page = await newPage(link);
  await page.addInitScript(() => {
    new MutationObserver((_, observer) => {
      if (!document.querySelector("h1") || document.querySelector("[aria-busy=true]")) return;
      observer.disconnect();
      requestAnimationFrame(() => setTimeout(() => performance.mark("data")));
    }).observe(document, { childList: true, subtree: true, attributes: true });
  });
  // The processes of a new profile are still starting.
  await sleep(1000);
  await page.goto(link);
  // Polling would compete with the page.
  await sleep(1000);
  const timeOf = async (name: string) => {
    const time = await page.waitForFunction((it) => performance.getEntriesByName(it)[0]?.startTime, name);
    return (await time.jsonValue()) ?? NaN;
  };
  const [paint, data] = [await timeOf("first-contentful-paint"), await timeOf("data")];
  await page.context().close();
  return { paint, data: Math.max(paint, data) };
}

async function measureLoads(): Promise<void> {
  const [blanks, overviews] = [[] as number[], [] as { paint: number; data: number }[]];
  for (let round = 0; round < ROUNDS; round++) {
    blanks.push((await load(`http://127.0.0.1:${(blank.address() as AddressInfo).port}/`)).paint);
    overviews.push(await load(await gateway.link()));
  }
  report("a page of one word: first paint", median(blanks), "ms");
  report("overview: first paint", median(overviews.map(({ paint }) => paint)), "ms  (goal: 300)");
  report("overview: with its data", median(overviews.map(({ data }) => data)), "ms");
}

/** Returns the manager's user and system time in hundredths of a second. */
function managerTicks(): number {
  const fields = readFileSync(`/proc/${cluster.machines[0].managerPid}/stat`, "utf8").split(" ");
  return Number(fields[13]) + Number(fields[14]);
}

async function watchManager(what: string): Promise<void> {
  await sleep(2000);
  const [calls, ticks] = [await apiCalls(), managerTicks()];
  await sleep(WATCH_S * 1000);
  const percent = (managerTicks() - ticks) / WATCH_S;
  report(`manager: ${what}`, ((await apiCalls()) - calls) / WATCH_S, `calls/s  ${percent.toFixed(2)} % of a core`);
}

async function measureManager(): Promise<void> {
  await watchManager("no page open");
  const page = await signIn(root);
  await watchManager("overview");
  await visit(page, "/stacks/shop/services/web");
  await watchManager("a service's page");
  await setHidden(page, true);
  await watchManager("the same in a hidden tab");
  await page.context().close();
}

const blank = createServer((_, response) => response.setHeader("content-type", "text/html").end("<h1>Warren</h1>"));
await once(blank.listen(0, "127.0.0.1").unref(), "listening");
const gateway = startGateway(root);

await openShop();
console.log(`web UI, 8 services under load; from the link with an empty cache, median of ${ROUNDS}, in turns`);
await measureSize(await gateway.link());
await measureLoads();
await measureManager();

await applyThousand("many");
console.log("with 1,000 more services, whose containers are pending");
await measureLoads();
await measureManager();
console.log();
await quit();

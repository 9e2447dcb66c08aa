/** `cargo xtask bench ui`: the pages' size, their time to first content, and what they cost the manager. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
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

/** A `Table` of tests/bench/src/report.rs. */
interface Table {
  key: string;
  header: string[];
  rows: string[][];
}

/** Figures by the labels of their rows. */
type Column = Record<string, string>;

function sideBySide(key: string, title: string, few: Column, many: Column): Table {
  const rows = Object.entries(few).map(([label, figure]) => [label, figure, many[label] ?? ""]);
  return { key, header: [title, "8 services", "1000 more, with pending containers"], rows };
}

function median(samples: number[]): number {
  return samples.toSorted((a, b) => a - b)[samples.length >> 1] ?? NaN;
}

/** Adds up the files that the pages load, as they are transferred. */
async function measureSize(link: string): Promise<Table> {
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

  const kilobytes = [...files.values()].reduce((a, b) => a + b) / 1000;
  const row = ["all pages together", String(files.size), `${kilobytes.toFixed(0)} KB`];
  return { key: "ui", header: ["", "files", "transferred, compressed"], rows: [row] };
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

async function measureLoads(): Promise<Column> {
  const [blanks, overviews] = [[] as number[], [] as { paint: number; data: number }[]];
  for (let round = 0; round < ROUNDS; round++) {
    blanks.push((await load(`http://127.0.0.1:${(blank.address() as AddressInfo).port}/`)).paint);
    overviews.push(await load(await gateway.link()));
  }

  const cell = (times: number[]) => `${median(times).toFixed(0)} ms`;
  return {
    "a page of one word: first paint": cell(blanks),
    "overview: first paint, with the navigation": cell(overviews.map(({ paint }) => paint)),
    "overview: with all its data": cell(overviews.map(({ data }) => data)),
  };
}

/** Returns the manager's user and system time in hundredths of a second. */
function managerTicks(): number {
  const fields = readFileSync(`/proc/${cluster.machines[0].managerPid}/stat`, "utf8").split(" ");
  return Number(fields[13]) + Number(fields[14]);
}

async function watchManager(): Promise<string> {
  await sleep(2000);
  const [calls, ticks] = [await apiCalls(), managerTicks()];
  await sleep(WATCH_S * 1000);
  const percent = (managerTicks() - ticks) / WATCH_S;
  const rate = ((await apiCalls()) - calls) / WATCH_S;
  return `${rate.toFixed(1)} calls/s, ${percent.toFixed(1)} % of a core`;
}

async function measureManager(): Promise<Column> {
  const closed = await watchManager();
  const page = await signIn(root);
  const overview = await watchManager();
  await visit(page, "/stacks/shop/services/web");
  const service = await watchManager();
  await setHidden(page, true);
  const hidden = await watchManager();
  await page.context().close();
  return { "no page open": closed, overview, "a service's page": service, "the same in a hidden tab": hidden };
}

const reportFile = process.argv[2];
assert(reportFile, "the file for the report is missing: run `cargo xtask bench ui`");

const blank = createServer((_, response) => response.setHeader("content-type", "text/html").end("<h1>Warren</h1>"));
await once(blank.listen(0, "127.0.0.1").unref(), "listening");
const gateway = startGateway(root);

await openShop();
const size = await measureSize(await gateway.link());
const few = { loads: await measureLoads(), manager: await measureManager() };

await applyThousand("many");
const many = { loads: await measureLoads(), manager: await measureManager() };

const tables = [
  size,
  sideBySide("ui", `median of ${ROUNDS}`, few.loads, many.loads),
  sideBySide("ui-manager", `the manager, over ${WATCH_S} s`, few.manager, many.manager),
];
writeFileSync(reportFile, JSON.stringify({ tables, headline: [] }));
await quit();

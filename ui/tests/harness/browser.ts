/** This machine's Chromium, and pages that record what no page may do. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

import { chromium, type BrowserContextOptions, type Locator, type Page } from "playwright-core";

import { cluster, TIMEOUT, type Identity } from "./cluster";
import { startGateway, stopGateways } from "./gateway";

export const WIDE = { width: 1360, height: 860 };
export const NARROW = { width: 390, height: 844 };

/** Chromium without its own interface, which takes over a second of CPU for each new profile. */
const PROGRAM = "chromium-headless-shell";

const candidates = (process.env.PATH ?? "").split(delimiter).map((directory) => join(directory, PROGRAM));
const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
assert(executablePath, `${PROGRAM} is missing: run "cargo xtask setup --tests", or set CHROMIUM`);
const browser = await chromium.launch({
  executablePath,
  args: [
    `--host-resolver-rules=MAP *.example.com ${cluster.machines[0].address}`,
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--font-render-hinting=none",
    "--disable-lcd-text",
  ],
});

/** Exceptions, console errors (which include violations of the CSP) and requests to other origins, of all pages. */
export const problems: string[] = [];

/** Opens a blank page in a new profile. Paths are relative to the link's origin. */
export async function newPage(link: string, options: BrowserContextOptions = {}): Promise<Page> {
  const { origin } = new URL(link);
  const context = await browser.newContext({
    baseURL: origin,
    viewport: WIDE,
    locale: "en-US",
    reducedMotion: "reduce",
    ...options,
  });
  context.setDefaultTimeout(TIMEOUT);
  context.on("weberror", (error) => problems.push(error.error().stack ?? error.error().message));
  context.on("console", (message) => {
    if (message.type() === "error") problems.push(`${message.text()} (${message.location().url})`);
  });
  context.on("request", (request) => {
    if (new URL(request.url()).origin !== origin) problems.push(`request to ${request.url()}`);
  });
  return context.newPage();
}

/** Runs `warren ui` and follows its link. */
export async function signIn(identity: Identity, options: BrowserContextOptions = {}): Promise<Page> {
  const link = await startGateway(identity).link();
  const page = await newPage(link, options);
  await visit(page, link);
  return page;
}

/** Loads a page, and waits until it has its data. */
export async function visit(page: Page, path: string): Promise<void> {
  await page.goto(path);
  await page.waitForFunction(() => document.querySelector(".caller") && !document.querySelector("[aria-busy=true]"));
}

export function card(page: Page, name: string | RegExp): Locator {
  return page.getByRole("region", { name, exact: true });
}

/** Tells a page that its tab is hidden or visible. Under Playwright, tabs in the background count as visible. */
export async function setHidden(page: Page, hidden: boolean): Promise<void> {
  await page.evaluate((value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  }, hidden);
}

/** Ends the browser and every `warren ui`, so that this process can exit. */
export async function quit(): Promise<void> {
  await browser.close();
  stopGateways();
}

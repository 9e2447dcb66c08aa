/** The shared web UI, and certificates for it and for the servers of this process. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";

import type { Page } from "playwright-core";

import { NARROW, newPage } from "./browser";
import { cluster, eventually, execute, warren } from "./cluster";

export const HOST = "warren.example.com";
export const ORIGIN = `https://${HOST}`;
/** Both in PEM. The certificate is for all hosts of example.com, and for the address of this process. */
export const [CA, CERTIFICATE, KEY] = ["ca.crt", "site.crt", "site.key"].map((name) =>
  join(cluster.directory, name),
) as [string, string, string];

const NEW = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
await execute(
  "sh",
  [
    "-ec",
    `${NEW} -subj /CN=ca -keyout ca.key -out ca.crt
  ${NEW} -subj /CN=site -keyout site.key -out site.crt -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \\
    -addext 'subjectAltName=DNS:*.example.com,IP:${cluster.router}'`,
  ],
  { cwd: cluster.directory },
);

interface Sent {
  method?: string;
  headers?: Record<string, string>;
  body?: string;
  /** The node. */
  address?: string;
}

/** Sends a request to the UI's host without a browser. */
export async function send(
  path: string,
  { body, address, ...sent }: Sent = {},
): Promise<{ status?: number; text: string }> {
  const headers = { Host: HOST, Origin: ORIGIN, ...sent.headers };
  const host = address ?? cluster.machines[0].address;
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request({ ...sent, host, path, headers, servername: HOST, ca: readFileSync(CA) }, resolve)
      .on("error", reject)
      .end(body);
  });
  return { status: response.statusCode, text: await text(response) };
}

export async function enableUi(): Promise<void> {
  await warren(`ui enable --host ${HOST} --cert ${CERTIFICATE} --key ${KEY}`);
  for (const { address } of cluster.machines) {
    await eventually(async () => assert.equal((await send("/", { address })).status, 200));
  }
}

/** Opens an address in a new profile, on a small screen. */
export async function phone(url: string): Promise<Page> {
  const page = await newPage(url, { viewport: NARROW, isMobile: true, hasTouch: true, ignoreHTTPSErrors: true });
  await page.goto(url);
  return page;
}

/** Makes a call from a page, with its session. Returns the response's text, which ends with the gRPC status. */
export async function callFrom(page: Page, method: string, message: Uint8Array = new Uint8Array()): Promise<string> {
  const frame = [0, 0, 0, 0, message.length, ...message];
  const answer = await page.evaluate(
    async ([path, bytes]) => {
      const key = localStorage.getItem("warren-session-key") ?? "";
      const headers = { "content-type": "application/grpc-web+proto", "warren-session-key": key };
      const response = await fetch(path, { method: "POST", headers, body: new Uint8Array(bytes) });
      return `${response.status} ${await response.text()}`;
    },
    [`/warren.v1.${method}`, frame] as const,
  );
  return answer.replaceAll("%20", " ");
}

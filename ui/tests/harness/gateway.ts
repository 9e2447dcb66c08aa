/** `warren ui` as a child process. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

import { cluster, type Identity } from "./cluster";

export const UI_COMMAND = ["ui", "--no-browser", ...(process.env.UI_ASSETS ? ["--assets", process.env.UI_ASSETS] : [])];

export interface Gateway {
  /** Returns a link that has not been used. */
  link(): Promise<string>;
  stop(): void;
}

const started: Gateway[] = [];
process.on("exit", stopGateways);

export function stopGateways(): void {
  for (const gateway of started) gateway.stop();
}

export function startGateway(identity: Identity, options: string[] = []): Gateway {
  const child = spawn(cluster.program, [...UI_COMMAND, "--port", "0", ...options], {
    env: { ...process.env, ...identity },
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  let errors = "";
  let isFirst = true;
  child.stderr.on("data", (chunk) => (errors += String(chunk)));
  const gateway = {
    async link() {
      if (!isFirst) child.stdin.write("\n");
      isFirst = false;
      const line = await lines.next();
      assert(!line.done, `warren ui has ended: ${errors}`);
      return line.value;
    },
    stop: () => child.kill(),
  };
  started.push(gateway);
  return gateway;
}

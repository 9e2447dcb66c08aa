/** The cluster that tests/src/scenario.rs has started for this process, and `warren` against it. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export interface Machine {
  hostname: string;
  address: string;
  /** The manager's Unix socket. */
  socket: string;
  containerdSocket: string;
  managerPid: number;
}

interface Cluster {
  /** Path of `warren`. */
  program: string;
  /** A temporary directory, with shop.tar, shop.crt and shop.key. */
  directory: string;
  /** The address at which the machines reach this process. */
  router: string;
  machines: [Machine, ...Machine[]];
}

/** Variables that tell `warren` where the managers are, and as which operator to call them. */
export type Identity = Record<string, string>;

assert(process.env.UI_CLUSTER, "there is no cluster: run `target/debug/warren-scenario NODES SCRIPT`");
export const cluster = JSON.parse(process.env.UI_CLUSTER) as Cluster;

export const BUSYBOX = "localhost/warren-demo:latest";
/** How long to wait for what usually takes seconds, in milliseconds. */
export const TIMEOUT = Number(process.env.UI_TIMEOUT_S ?? 120) * 1000;

export const execute = promisify(execFile);

export function rootOn(machine: Machine): Identity {
  return { WARREN_MANAGER: `unix://${machine.socket}` };
}

export const root = rootOn(cluster.machines[0]);

/** Runs `warren` and returns its output. A string is split at spaces. */
export async function warren(command: string | string[], identity = root): Promise<string> {
  const words = typeof command === "string" ? command.split(" ") : command;
  const options = { env: { ...process.env, ...identity }, maxBuffer: Infinity };
  return (await execute(cluster.program, words, options)).stdout;
}

export async function json<T>(command: string, identity = root): Promise<T> {
  return JSON.parse(await warren(`${command} --format json`, identity)) as T;
}

export function manifest(kind: string, name: string, spec: object, labels: Record<string, string> = {}): object {
  return { apiVersion: "warren.io/v1", kind, metadata: { name, labels }, spec };
}

export async function apply(stack: string, manifests: object[]): Promise<void> {
  const file = join(cluster.directory, `${stack}.yaml`);
  await writeFile(file, manifests.map((one) => JSON.stringify(one)).join("\n---\n"));
  await warren(["apply", "--stack", stack, "--file", file]);
}

/** Creates service-000 to service-999. No node is eligible, so their containers stay pending. */
export async function applyThousand(stack: string): Promise<void> {
  const spec = { image: BUSYBOX, pullPolicy: "Never", constraints: ["node.labels.zone==moon"] };
  const names = Array.from({ length: 1000 }, (_, at) => `service-${String(at).padStart(3, "0")}`);
  await apply(
    stack,
    names.map((name) => manifest("Service", name, spec)),
  );
}

/** Creates an operator and logs in. Its calls cross the network with mutual TLS. */
export async function logIn(name: string, options: string): Promise<Identity> {
  const printed = await warren(`operator create ${name} ${options}`);
  const [, token, address] = /WARREN_LOGIN_TOKEN=(\S+) warren login (\S+)/.exec(printed) ?? [];
  assert(token && address, printed);
  const identity = { WARREN_IDENTITY: join(cluster.directory, name) };
  await warren(["login", "--token", token, address], identity);
  return identity;
}

/** Returns the IDs of a service's running containers. */
export async function running(stack: string, service: string): Promise<string[]> {
  const all = await json<{ id: string; status?: { state: string } }[]>(`service ps ${service} --stack ${stack}`);
  return all.filter(({ status }) => status?.state === "CONTAINER_STATE_RUNNING").map(({ id }) => id);
}

export async function leader(): Promise<Machine> {
  return eventually(async () => {
    for (const machine of cluster.machines) {
      const info = await json<{ leaderId: string; managerId: string }>("cluster info", rootOn(machine));
      if (info.leaderId === info.managerId) return machine;
    }
    assert.fail("there is no leader");
  });
}

/** Retries until `check` no longer throws. After the timeout, it throws the last error. */
export async function eventually<T>(check: () => T | Promise<T>): Promise<T> {
  const deadline = Date.now() + TIMEOUT;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(200);
    }
  }
}

/** Returns how many API calls the first manager has served. */
export async function apiCalls(): Promise<number> {
  const metrics = await (await fetch(`http://${cluster.machines[0].address}:9464/metrics`)).text();
  return [...metrics.matchAll(/^warren_api_requests_total\{.*\} (\S+)$/gm)].reduce(
    (sum, [, it]) => sum + Number(it),
    0,
  );
}

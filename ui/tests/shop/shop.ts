/** The demo shop: real containers under real load, with faults for the pages to find. */

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { cluster, running, warren } from "../harness/cluster";
import { sendCustomers, serveBank, serveDns } from "./internet";

const WAIT = "--wait --timeout 300";

/** Starts the stacks `shop` and `analytics`, and their load. */
export async function openShop(): Promise<void> {
  const files = join(cluster.directory, "shop");
  serveDns();
  serveBank();
  await Promise.all(
    cluster.machines.map(async ({ hostname, containerdSocket }, at) => {
      await warren(`node label ${hostname} zone=eu-${String(at + 1)}`);
      for (const tag of ["2.4.0", "2.5.0"]) {
        await warren(`image import ${files}.tar --name localhost/shop:${tag} --containerd-socket ${containerdSocket}`);
      }
    }),
  );
  await warren(`certificate create shop-tls --stack shop --cert ${files}.crt --key ${files}.key`);
  for (const stack of ["shop", "analytics"]) {
    await warren(["apply", "--stack", stack, "--file", join(import.meta.dirname, `${stack}.yaml`), ...WAIT.split(" ")]);
  }
  sendCustomers();
}

/** Applies a new release of `catalog`, which gives the stack a second revision. */
export async function reviseShop(): Promise<void> {
  await warren(["apply", "--stack", "shop", "--file", join(import.meta.dirname, "release.yaml"), ...WAIT.split(" ")]);
}

/** Kills one container of a service, which is then restarted. */
async function killOne(service: string): Promise<void> {
  const [id] = await running("shop", service);
  if (id) await warren(`container kill ${id} --stack shop`);
}

/** Starts a canary of `web` that awaits promotion. The bank's failures must not roll it back. */
export async function startCanary(): Promise<void> {
  await warren(
    "service update web --stack shop --image localhost/shop:2.5.0 --env WORK_MS=8 " +
      "--strategy canary --canary-steps 25,50 --promotion manual --on-failure continue",
  );
}

/** Gives the shop a past of restarts, scaling and crashes, with a pause after each, and then starts the canary. */
export async function operateShop(pauseMs: number): Promise<void> {
  for (const change of [
    () => warren(`service scale web 5 --stack shop ${WAIT}`),
    () => warren(`service update web --stack shop --env MEMORY_MIB=52 ${WAIT}`),
    () => killOne("cart"),
    () => warren(`service scale web 4 --stack shop ${WAIT}`),
    () => warren(`service restart web --stack shop ${WAIT}`),
    () => killOne("cart"),
  ]) {
    await change();
    await sleep(pauseMs);
  }
  await startCanary();
}

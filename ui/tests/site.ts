/** A small site, with a visitor and three ways to break it: front calls api, which calls store. */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { apply, BUSYBOX, cluster, eventually, json, manifest, warren } from "./harness/cluster";

const VISIT_EVERY_MS = 150;
const URL = `http://${cluster.machines[0].address}/`;

/** Answers with `$STATUS`, or with 502 if `$PEER` fails. */
const HANDLER = `#!/bin/sh
echo >>/tmp/requests
[ "$STATUS" != 500 ] || echo "ERROR request $(wc -l </tmp/requests): no such table" >&2
[ -z "$PEER" ] || wget -qO /dev/null "http://$PEER/" 2>/dev/null || STATUS=502
printf "Status: $STATUS X\\r\\nContent-Length: 0\\r\\n\\r\\n"`;
const SERVER =
  'mkdir /tmp/cgi-bin; cd /tmp; echo "$HANDLER" >cgi-bin/index.cgi; chmod +x cgi-bin/index.cgi; exec httpd -f';

function service(name: string, peer = ""): object {
  return manifest("Service", name, {
    image: BUSYBOX,
    pullPolicy: "Never",
    init: true,
    command: ["sh", "-c", SERVER],
    env: { HANDLER, PEER: peer, STATUS: "200" },
    ports: [80],
    updateConfig: { onFailure: "continue", monitor: "100ms" },
  });
}

async function status(): Promise<number> {
  const response = await fetch(URL).catch(() => undefined);
  await response?.body?.cancel();
  return response?.status ?? 0;
}

export async function untilSiteAnswers(): Promise<void> {
  await eventually(async () => assert.equal(await status(), 200));
}

/** Starts the stack `site` and its visitor, and waits until Warren knows what is usual. */
export async function openSite(): Promise<void> {
  const site = manifest("Ingress", "site", {
    rules: [{ paths: [{ path: "/", serviceName: "front", servicePort: 80 }] }],
  });
  await apply("site", [service("front", "api"), service("api", "store"), service("store"), service("bystander"), site]);
  await eventually(async () => {
    const services = await json<{ status: { ready?: number } }[]>("service ls --stack site");
    assert(services.every((it) => it.status.ready === 1));
  });
  await untilSiteAnswers();
  void (async () => {
    for (;;) await sleep(VISIT_EVERY_MS, undefined, { ref: false }).then(() => void status());
  })();
  await eventually(async () => {
    assert.match(await warren("why front --stack site --findings --format json"), /usualSeconds/);
  });
}

export const FAULTS = {
  failing: () => warren("service update store --stack site --env STATUS=500"),
  stopped: () => warren("service scale api 0 --stack site"),
  rejecting: () => warren("service update front --stack site --env STATUS=404"),
};

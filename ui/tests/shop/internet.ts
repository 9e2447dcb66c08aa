/** The world around the demo shop: a DNS server, a bank and customers. None of them keeps the process alive. */

import { execFileSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";

import { cluster } from "../harness/cluster";

const BANK = Buffer.from("\x03api\x04bank\x07example\x00");
const HEADER_BYTES = 12;
const TYPE_A = 1;
const NXDOMAIN = 3;

/** Returns an exponentially distributed number. */
function around(mean: number): number {
  return -mean * Math.log(1 - Math.random());
}

function answer(query: Buffer): Buffer {
  const nameEnd = query.indexOf(0, HEADER_BYTES) + 1;
  const exists = query.toString("latin1", HEADER_BYTES, nameEnd).toLowerCase() === BANK.toString("latin1");
  const hasRecord = exists && query.readUInt16BE(nameEnd) === TYPE_A;
  const header = [0x81, 0x80 | (exists ? 0 : NXDOMAIN), 0, 1, 0, Number(hasRecord), 0, 0, 0, 0];
  // The question's name, type A, class IN, a TTL of 5 s, and four bytes of address.
  const record = [0xc0, HEADER_BYTES, 0, TYPE_A, 0, 1, 0, 0, 0, 5, 0, 4, ...cluster.router.split(".").map(Number)];
  const question = query.subarray(HEADER_BYTES, nameEnd + 4);
  return Buffer.from([...query.subarray(0, 2), ...header, ...question, ...(hasRecord ? record : [])]);
}

/** Serves the nodes' upstream DNS, in which only api.bank.example exists. */
export function serveDns(): void {
  const socket = createSocket("udp4", (query, from) => {
    setTimeout(
      () => {
        socket.send(answer(query), from.port, from.address);
      },
      4 + around(8),
    ).unref();
  });
  socket.bind(53, cluster.router).unref();
}

/** Serves api.bank.example, which refuses every fifth connection. */
export function serveBank(): void {
  const server = http.createServer((_, response) => response.end("approved"));
  server.listen(8443, cluster.router).unref();
  // Closing the listener for a while would also reset the connections that wait in its queue.
  const rule = "tcp dport 8443 tcp flags == syn numgen inc mod 5 == 0 reject with tcp reset";
  execFileSync("nft", [`table inet bank { chain input { type filter hook input priority 0; ${rule}; }; }`]);
}

/** Sends about eight requests a second to the ingresses, in waves. */
export function sendCustomers(): void {
  const agent = new https.Agent({ keepAlive: true, ca: readFileSync(join(cluster.directory, "shop.crt")) });
  const pick = <T>(choices: T[]) => choices[Math.floor(Math.random() * choices.length)];
  const send = () => {
    const host = (pick(cluster.machines) ?? cluster.machines[0]).address;
    const product = `/products/${String(1000 + Math.floor(around(300)))}`;
    const kind = Math.random();
    const request =
      kind < 0.05
        ? http.get({ host, path: "/sales", headers: { host: "reports.example.com" } })
        : kind < 0.15
          ? https.get({ host, agent, path: product, headers: { host: "api.shop.example.com" } })
          : https.get({ host, agent, path: pick(["/", product, "/cart"]), headers: { host: "shop.example.com" } });
    // Failures are for the pages to show.
    request.on("response", (response) => response.resume()).on("error", () => undefined);
    request.on("socket", (socket) => socket.unref());
    const seconds = performance.now() / 1000;
    const rate = 8 + 3 * Math.sin(seconds / 35) + Math.sin(seconds / 11);
    setTimeout(send, (500 + around(500)) / rate).unref();
  };
  send();
}

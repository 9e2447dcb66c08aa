/** `cargo xtask screenshots --serve`: runs the demo shop and serves its pages until Ctrl-C. */

import { spawn } from "node:child_process";

import { cluster, root } from "./harness/cluster";
import { UI_COMMAND } from "./harness/gateway";
import { openShop, operateShop } from "./shop/shop";

await openShop();
console.log(`The demo's CLI: ${cluster.program} --manager unix://${cluster.machines[0].socket} --stack shop`);
// The developer's browser cannot reach this process's loopback, but that of its parent.
const network = `--net=/proc/${String(process.ppid)}/ns/net`;
spawn("nsenter", [network, cluster.program, ...UI_COMMAND], { env: { ...process.env, ...root }, stdio: "inherit" });
await operateShop(5000);

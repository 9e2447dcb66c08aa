// The server and client of calls.py, with grpc-js.

const { setTimeout: sleep } = require("node:timers/promises");
const grpc = require("@grpc/grpc-js");

const path = "/test/Call";

async function answer(call, reply) {
  const text = call.request;
  await sleep({ slow: 1000, hang: 3_600_000 }[text] ?? 0);
  if (text === "fail-late") call.sendMetadata(new grpc.Metadata());
  if (text.startsWith("fail")) reply({ code: grpc.status.INTERNAL, details: "broken" });
  else reply(null, Buffer.alloc(text === "large" ? 40_000 : 0));
}

function serve(port) {
  const server = new grpc.Server();
  server.register(path, answer, Buffer.from, String, "unary");
  server.bindAsync(`[::]:${port}`, grpc.ServerCredentials.createInsecure(), () => {});
}

async function call(address, text, times, atOnce) {
  const client = new grpc.Client(address, grpc.credentials.createInsecure(), { "grpc.enable_http_proxy": 0 });
  await new Promise((ready) => client.waitForReady(Date.now() + 60_000, ready));
  async function oneByOne() {
    const began = performance.now();
    for (let left = times / atOnce; left > 0; left--) {
      const deadline = Date.now() + (text === "hang" ? 2000 : 60_000);
      await new Promise((done) => client.makeUnaryRequest(path, Buffer.from, String, text, { deadline }, done));
    }
    return (performance.now() - began) / 1000;
  }
  const seconds = await Promise.all(Array.from({ length: atOnce }, oneByOne));
  console.log(seconds.reduce((sum, more) => sum + more));
  client.close();
}

if (process.argv[2] === "serve") serve(process.argv[3]);
else call(...process.argv.slice(2));

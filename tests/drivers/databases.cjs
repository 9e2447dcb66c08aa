// Usage: databases.cjs CASE TIMES. Connects, and then has a driver's call fail that many times.

const assert = require("node:assert");

const host = "127.0.0.1";

async function mysql2(statement) {
  const connection = await require("mysql2/promise").createConnection({ host, database: "shop" });
  return () => connection.execute(statement, [2]);
}

async function ioredis(batch) {
  const client = new (require("ioredis"))({ host });
  await client.set("text", "x");
  return async () => {
    const [, [error]] = await client[batch]().get("text").lpop("text").exec();
    if (error) throw error;
  };
}

const cases = {
  "mysql2-execute": () => mysql2("SELECT 1, (SELECT 1 UNION SELECT ?)"),
  "mysql2-prepare": () => mysql2("SELECT ? FROM missing"),
  "ioredis-pipeline": () => ioredis("pipeline"),
  "ioredis-multi": () => ioredis("multi"),
  async "node-redis-multi"() {
    const client = await require("redis").createClient({ socket: { host } }).connect();
    return () => client.multi().set("text", "x").lPop("text").exec();
  },
  async "pg-rows"() {
    const client = new (require("pg").Client)({ host, user: "postgres", password: "sesame" });
    await client.connect();
    return () => client.query("SELECT 1 / ($1 - n) FROM generate_series(1, 5) n", [3]);
  },
};

cases[process.argv[2]]().then(async (call) => {
  for (let left = process.argv[3]; left > 0; left--) await assert.rejects(call);
  process.exit();
});

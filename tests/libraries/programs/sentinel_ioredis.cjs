// ioredis through Sentinel. For each line of its input, it adds that job to the list `jobs`, and then prints the line.
const readline = require("node:readline");
const Redis = require("ioredis");

const { SENTINELS, MASTER_NAME, DATABASE, REDIS_USER, REDIS_PASSWORD } = process.env;
const client = new Redis({
  sentinels: JSON.parse(SENTINELS).map(([host, port]) => ({ host, port })),
  name: MASTER_NAME,
  db: Number(DATABASE),
  username: REDIS_USER,
  password: REDIS_PASSWORD,
  sentinelUsername: REDIS_USER,
  sentinelPassword: REDIS_PASSWORD,
});
client.on("error", (error) => console.error(error.message));

async function main() {
  for await (const job of readline.createInterface({ input: process.stdin })) {
    console.log(await client.rpush("jobs", job).then(() => job, (error) => `failed: ${error.message}`));
  }
  client.disconnect();
}

main();

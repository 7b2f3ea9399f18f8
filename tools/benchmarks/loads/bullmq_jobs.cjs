// The program of libraries.py for BullMQ: producers that add one job at a time, and a worker. Any error ends it.
const readline = require("node:readline");
const { Queue, Worker } = require("bullmq");

const PRODUCERS = 10;
const CONCURRENCY = 20;
const DATA = { text: "x".repeat(200) };

const connection = {
  sentinels: JSON.parse(process.env.SENTINELS).map(([host, port]) => ({ host, port })),
  name: process.env.MASTER_NAME,
  db: Number(process.env.DATABASE),
};
const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } });
const worker = new Worker("jobs", async (job) => job.data.text.length, { connection, concurrency: CONCURRENCY });

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function doJobs(count) {
  let added = 0;
  let completed = 0;
  const allCompleted = new Promise((resolve) => worker.on("completed", () => ++completed === count && resolve()));
  async function produce() {
    while (added++ < count) await queue.add("measure", DATA);
  }
  await Promise.all([allCompleted, ...Array.from({ length: PRODUCERS }, produce)]);
  worker.removeAllListeners("completed");
}

async function main() {
  queue.on("error", fail);
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const began = performance.now();
    await doJobs(Number(line));
    console.log((performance.now() - began) / 1000);
  }
  process.exit(0);
}

main().catch(fail);

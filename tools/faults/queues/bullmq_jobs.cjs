// A producer for BullMQ, or its worker with the argument `worker`. Any error ends the process.
const assert = require("node:assert");
const { appendFileSync, existsSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");

const BATCH = 10;
const PATIENCE_MS = 60_000;
const options = { connection: { url: process.env.REDIS_URL } };

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function double(job) {
  appendFileSync("bullmq.runs", `${job.data}\n`);
  return 2 * job.data;
}

async function produce() {
  const queue = new Queue("numbers", options).on("error", fail);
  const events = new QueueEvents("numbers", { ...options, lastEventId: "0" }).on("error", fail);
  let count = 0;
  for (; !existsSync("stop"); count += BATCH) {
    const numbers = Array.from({ length: BATCH }, (_, index) => count + index);
    const jobs = await Promise.all(numbers.map((number) => queue.add("double", number)));
    for (const job of jobs) assert.equal(await job.waitUntilFinished(events, PATIENCE_MS), 2 * job.data);
    await Promise.all(jobs.map((job) => job.remove()));
    await setTimeout(1000 * process.env.PAUSE_S);
  }
  console.log(String(count));
  await Promise.all([events.close(), queue.close()]);
}

if (process.argv[2] === "worker") new Worker("numbers", double, options).on("error", fail);
else produce().catch(fail);

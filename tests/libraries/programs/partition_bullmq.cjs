// BullMQ with default settings. It reads lines "add URL NAME" and "work URL", and prints the outcome of each.
const { createInterface } = require("node:readline");
const { Queue, Worker } = require("bullmq");

const queues = {};
const queueAt = (url) => (queues[url] ??= new Queue("jobs", { connection: { url } }).on("error", () => {}));

async function work(url) {
  const names = [];
  const worker = new Worker("jobs", async (job) => void names.push(job.name), { connection: { url } });
  await new Promise((resolve) => worker.on("drained", resolve));
  await worker.close();
  return names.sort().join(" ");
}

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    const [verb, url, name] = line.split(" ");
    const outcome = verb === "work" ? work(url) : queueAt(url).add(name, {}).then(() => "added");
    console.log(await outcome.catch((error) => `failed: ${error.message}`));
  }
  process.exit(0);
}

main();

// BullMQ, with a retry, a delayed job, and a parent that waits for its child.
const assert = require("node:assert");
const { once } = require("node:events");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const url = new URL(process.env.REDIS_URL);
const options = { connection: { host: url.hostname, port: Number(url.port), db: Number(url.pathname.slice(1)) } };

async function work(job) {
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("try again");
  return 2 * job.data;
}

async function main() {
  const queue = new Queue("numbers", options);
  const flow = new FlowProducer(options);
  const events = new QueueEvents("numbers", { ...options, lastEventId: "0" });
  const children = [{ name: "child", queueName: "numbers", data: 9 }];
  const jobs = [
    await queue.add("double", 1),
    await queue.add("flaky", 2, { attempts: 2 }),
    await queue.add("later", 3, { delay: 100 }),
    (await flow.add({ name: "parent", queueName: "numbers", data: 4, children })).job,
  ];
  console.log("queued");
  await once(process.stdin, "data");
  const worker = new Worker("numbers", work, options);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))), [2, 4, 6, 8]);
  await Promise.all([worker, flow, events].map((each) => each.close()));
  await queue.obliterate();
  assert.equal(await queue.getCompletedCount(), 0);
  await queue.close();
}

main();

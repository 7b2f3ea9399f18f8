// BullMQ with jobs, and a list of waiting jobs, that each do not fit in memory. Long IDs without jobs pad the list,
// because the scripts of BullMQ take too long for hundreds of jobs with such IDs.
const assert = require("node:assert");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const url = new URL(process.env.REDIS_URL);
const options = { connection: { host: url.hostname, port: Number(url.port), db: Number(url.pathname.slice(1)) } };
const [paddingCount, jobBytes] = [Number(process.env.JOBS), Number(process.env.JOB_BYTES)];
const count = paddingCount / 8;
const CLEANED = 4;

// Repeat a script that has exceeded its time limit, as any script may on a busy machine.
const { defineCommand } = Redis.prototype;
Redis.prototype.defineCommand = function (name, definition) {
  defineCommand.call(this, name, definition);
  const run = this[name];
  this[name] = async (...words) => {
    for (let attempt = 0; ; attempt++) {
      try {
        return await run.apply(this, words);
      } catch (error) {
        if (attempt === 10 || !error.message.includes("it took longer than")) throw error;
      }
    }
  };
};

async function main() {
  const queue = new Queue("backlog", options);
  const client = new Redis(options.connection);
  const [waiting, text, jobs] = [queue.toKey("wait"), "x".repeat(8 * jobBytes), []];
  for (let number = 0; number < count; number++) jobs.push(await queue.add("double", { number, text }));
  for (let number = 0; number < paddingCount; number++) await client.lpush(waiting, `${number}-`.padEnd(jobBytes, "x"));
  console.log("filled");

  // The jobs are at the far end of the list.
  assert.equal(await queue.getWaitingCount(), paddingCount + count);
  assert.equal(await jobs[0].getState(), "waiting");
  assert.deepEqual((await queue.getWaiting(0, 1)).map((job) => job.data.number), [0, 1]);
  await jobs[0].remove();
  await jobs[1].changePriority({ priority: 5 });
  assert.equal(await jobs[1].getState(), "prioritized");
  assert.equal((await queue.clean(0, CLEANED, "wait")).length, CLEANED);

  async function work(job) {
    // Only the padding is left behind the newest job.
    if (job.data.number === count - 1) await client.del(waiting);
    return 2 * job.data.number;
  }
  const left = count - 1 - CLEANED;
  const worker = new Worker("backlog", work, { ...options, lockDuration: 600_000, skipStalledCheck: true });
  await new Promise((resolve, reject) => {
    let done = 0;
    worker.on("completed", () => ++done === left && resolve()).on("error", reject);
  });
  await worker.close();
  console.log("drained");
  assert.deepEqual(await queue.getJobCounts("wait", "completed"), { wait: 0, completed: left });
  assert.equal((await queue.getJob(jobs[1].id)).returnvalue, 2);

  while ((await queue.clean(0, CLEANED, "completed")).length);
  assert.equal(await queue.getCompletedCount(), 0);
  await Promise.all([queue.close(), client.quit()]);
}

main();

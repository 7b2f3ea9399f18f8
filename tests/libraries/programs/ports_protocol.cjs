// What the programs in JavaScript for `test_ports.py` share. That file describes the variables and the lines.
const { on } = require("node:events");
const readline = require("node:readline");

const { MODE, CLIENT, MASTER_NAME } = process.env;
const prefix = MODE === "shard" ? `{${CLIENT}}` : CLIENT;

module.exports = {
  MODE,
  CLIENT,
  MASTER_NAME,
  DATABASE: Number(process.env.DATABASE),
  ADDRESSES: process.env.ADDRESSES.split(",")
    .map((address) => address.split(":"))
    .map(([host, port]) => ({ host, port: Number(port) })),
  KEYS: Array.from({ length: 20 }, (_, number) => `${CLIENT}:${number}`),
  // Two keys for one transaction or script.
  PAIR: [`${prefix}:a`, `${prefix}:b`],
  SUM: "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])",

  log: (error) => console.error(`${CLIENT}: ${error.message}`),

  // Call `send`, and wait two seconds for an event whose last argument is `text`.
  async expectEvent(emitter, name, text, send) {
    const events = on(emitter, name, { signal: AbortSignal.timeout(2000) });
    await send();
    for await (const event of events) if (event.at(-1) === text) return;
  },

  // Answer each line with the function that its first word names.
  async serve(steps) {
    console.log("ready");
    for await (const line of readline.createInterface({ input: process.stdin })) {
      const [name, ...words] = line.split(" ");
      const failure = (error) => `failed: ${error}`.replaceAll("\n", " ");
      console.log(await steps[name](...words).then((reply) => reply ?? "ok", failure));
    }
    process.exit();
  },
};

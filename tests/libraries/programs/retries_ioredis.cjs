// The clients of ioredis for test_retries.py, which describes the lines of the input.
const readline = require("readline");
const Redis = require("ioredis");

const nodes = process.env.ADDRESSES.split(",").map((each) => ({ host: each.split(":")[0], port: +each.split(":")[1] }));
const options = new Function(`return {${process.env.SETTINGS}}`)();
const makers = {
  single: () => new Redis({ ...nodes[0], ...options }),
  sentinel: () => new Redis({ sentinels: nodes, name: "db0", ...options }),
  cluster: () => new Redis.Cluster(nodes, options),
};
const clients = process.env.SHAPES.split(",").map((shape) => ({
  shape,
  key: process.env.PREFIX + shape,
  client: makers[process.env.MODE]().on("error", () => {}),
}));

async function push({ shape, key, client }, value) {
  if (shape === "command") return client.rpush(key, value);
  const [[error]] = await (shape === "pipeline" ? client.pipeline() : client.multi()).rpush(key, value).exec();
  if (error) throw error;
}

function mute({ client }) {
  const connection = client.isCluster ? client.nodes().find((each) => each.options.host === nodes[0].host) : client;
  connection.stream.write("CLIENT REPLY OFF\r\n");
}

(async () => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [verb, value] = line.split(" ");
    if (verb === "mute") clients.forEach(mute);
    const results = await Promise.allSettled(clients.map((each) => push(each, value)));
    console.log(results.map((each) => (each.status === "fulfilled" ? "ok" : "failed")).join(" "));
  }
})();

// Two servers of socket.io with a user each. CLIENT chooses the adapter and its client. See `test_ports.py`.
// `echo` is a broadcast from one server to the user of the other, and `fetchSockets()`, which must find both users.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const net = require("node:net");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { ADDRESSES, CLIENT, expectEvent, log, serve } = require("./ports_protocol.cjs");

const { connect, stepsOf } = require(CLIENT.endsWith("ioredis") ? "./ports_ioredis.cjs" : "./ports_node_redis.cjs");

async function adapterFor(client, addresses) {
  if (CLIENT.includes("streams")) {
    const options = { streamName: CLIENT, channelPrefix: CLIENT };
    return require("@socket.io/redis-streams-adapter").createAdapter(client, options);
  }
  const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
  const subscriber = await connect(addresses);
  if (CLIENT.includes("sharded")) return createShardedAdapter(client, subscriber, { channelPrefix: CLIENT });
  return createAdapter(client, subscriber, { key: CLIENT });
}

async function start(path, addresses) {
  const client = await connect(addresses);
  const server = new Server(http.createServer().listen(path), { adapter: await adapterFor(client, addresses) });
  const agent = Object.assign(new http.Agent(), { createConnection: () => net.connect(path) });
  const user = io("ws://localhost", { agent, transports: ["websocket"], forceNew: true });
  await once(user, "connect");
  return { client, server, user };
}

async function main() {
  // The adapters do not wait for their commands, so one that fails would end the process.
  process.on("unhandledRejection", log);
  const first = await start(`${CLIENT}.1`, ADDRESSES);
  const second = await start(`${CLIENT}.2`, [...ADDRESSES].reverse());

  async function echo(text) {
    for (const [from, to] of [[first, second], [second, first]]) {
      await expectEvent(to.user, "news", text, () => from.server.emit("news", text));
      const found = await from.server.fetchSockets();
      assert.deepEqual(found.map((socket) => socket.id).sort(), [first.user.id, second.user.id].sort());
    }
  }
  await serve({ ...stepsOf(first.client), echo });
}

main();

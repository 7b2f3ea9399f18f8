// The first steps of libraries for JSON and search in Node.js. Like steps.py, this program reads lines of `NAME URL`,
// and prints a list of what went wrong, in JSON. The libraries may only connect to the addresses in `NODES`.
const assert = require("node:assert/strict");
const net = require("node:net");
const readline = require("node:readline");

const nodes = new Set(process.env.NODES.split(" "));
const failures = [];
const closers = [];

// The libraries must not find the keys, proxies and settings of whoever runs the test.
for (const name of Object.keys(process.env)) delete process.env[name];
Object.assign(process.env, { LANGSMITH_TRACING: "false", DO_NOT_TRACK: "1", HOME: process.cwd() });

const connectSocket = net.Socket.prototype.connect;
net.Socket.prototype.connect = function (...parameters) {
  const { host, port } = parameters.flat()[0];
  if (nodes.has(`${host}:${port}`)) return connectSocket.apply(this, parameters);
  failures.push(`refused a connection to ${host}:${port}`);
  throw new Error(`${host}:${port} is no node of the test`);
};
// LangGraph only logs some errors, such as an index that it could not create.
console.error = (...words) => failures.push(words.join(" "));
console.log = console.warn;

async function connect(library, url) {
  const client = require(library).createClient({ url, socket: { reconnectStrategy: false } });
  await client.connect();
  closers.push(() => client.quit());
  return client;
}

const TOPICS = ["river", "engine", "bread"];
const vectorOf = (text) => TOPICS.map((topic) => (text.includes(topic) ? 1 : 0.01));
const embeddings = {
  embedQuery: async (text) => vectorOf(text),
  embedDocuments: async (texts) => texts.map(vectorOf),
};

// Index, search and aggregate three documents with node-redis, and return its reading of FT.INFO.
async function useNodeRedis(library, url) {
  const client = await connect(library, url);
  const schema = { "$.name": { type: "TEXT", AS: "name" }, "$.km": { type: "NUMERIC", AS: "km" } };
  await client.ft.create(library, schema, { ON: "JSON", PREFIX: `${library}:`, STOPWORDS: ["the"] });
  for (const [name, km] of [["Rhine", 1233], ["Danube", 2850], ["Elbe", 1094]]) {
    await client.json.set(`${library}:${name}`, "$", { name, km });
  }
  const found = await client.ft.search(library, "@km:[1200 +inf]", { SORTBY: "km" });
  assert.deepEqual(found.documents.map((each) => each.value.name), ["Rhine", "Danube"]);
  const sum = { type: "GROUPBY", REDUCE: [{ type: "SUM", property: "@km", AS: "km" }] };
  assert.equal((await client.ft.aggregate(library, "*", { STEPS: [sum] })).results[0].km, "5177");
  const info = await client.ft.info(library);
  assert.deepEqual(info.attributes.map((each) => each.attribute), ["name", "km"]);
  await client.ft.dropIndex(library, { DD: true });
  assert.equal(await client.exists(`${library}:Elbe`), 0);
  return info;
}

async function nodeRedis4(url) {
  const info = await useNodeRedis("redis4", url);
  assert.deepEqual([info.numDocs, info.hashIndexingFailures, info.indexing, info.percentIndexed], [3, 0, 0, "1"]);
  assert.deepEqual([info.gcStats.totalCycles, info.cursorStats.idnexTotal, info.stopWords], ["0", 0, ["the"]]);
}

async function nodeRedis5(url) {
  const info = await useNodeRedis("redis5", url);
  assert.deepEqual([info.num_docs, info.hash_indexing_failures, info.indexing, info.percent_indexed], [3, 0, 0, 1]);
  assert.deepEqual([info.gc_stats.total_cycles, info.cursor_stats.index_total, info.stopwords_list], [0, 0, ["the"]]);
}

async function redisOm(url) {
  const { EntityId, Repository, Schema } = require("redis-om");
  const client = await connect("redis4", url);
  for (const dataStructure of ["JSON", "HASH"]) {
    const fields = {
      title: { type: "text" },
      pages: { type: "number", sortable: true },
      shelves: { type: "string[]" },
      isLent: { type: "boolean" },
      bought: { type: "date" },
    };
    const books = new Repository(new Schema(`book-${dataStructure}`, fields, { dataStructure }), client);
    // This first drops the index, which does not exist yet.
    await books.createIndex();
    const bought = new Date("2020-05-01");
    const first = await books.save({ title: "Baking bread", pages: 90, shelves: ["food"], isLent: true, bought });
    await books.save({ title: "Steam engines", pages: 410, shelves: ["old", "large"], isLent: false });
    const pages = async (search) => (await search.return.all()).map((book) => book.pages);
    assert.deepEqual(await pages(books.search().sortDescending("pages")), [410, 90]);
    assert.deepEqual(await pages(books.search().where("title").matches("engine").and("pages").gt(100)), [410]);
    assert.deepEqual(await pages(books.search().where("title").matches("bre*")), [90]);
    assert.deepEqual(await pages(books.search().where("shelves").contains("old").and("isLent").false()), [410]);
    assert.deepEqual(await pages(books.search().where("bought").before(new Date("2021-01-01"))), [90]);
    await books.remove(first[EntityId]);
    assert.equal(await books.search().return.count(), 1);
    await books.dropIndex();
    await books.dropIndex();
  }
}

async function langChain(url) {
  const { RedisVectorStore } = require("@langchain/redis");
  const store = new RedisVectorStore(embeddings, { redisClient: await connect("redis4", url), indexName: "passages" });
  // Each call reads FT.INFO, to see whether the index exists and how many documents it has.
  for (const topic of TOPICS) {
    await store.addDocuments([{ pageContent: `about the ${topic}`, metadata: { topic, shelf: `old ${topic} books` } }]);
  }
  const topics = async (...query) => (await store.similaritySearch(...query)).map((each) => each.metadata.topic);
  assert.deepEqual((await topics("anything", 5)).sort(), [...TOPICS].sort());
  assert.deepEqual(await topics("which engine?", 1), ["engine"]);
  assert.deepEqual(await topics("which engine?", 3, ["bread"]), ["bread"]);
  await store.delete({ deleteAll: true });
  assert.equal(await store.checkIndexExists(), false);
}

async function langGraph(url) {
  const { emptyCheckpoint } = require("@langchain/langgraph-checkpoint");
  const { RedisSaver } = require("@langchain/langgraph-checkpoint-redis");
  const { RedisStore } = require("@langchain/langgraph-checkpoint-redis/store");
  // The second saver finds the indexes of the first.
  const [writer, reader] = [await RedisSaver.fromUrl(url), await RedisSaver.fromUrl(url)];
  closers.push(() => writer.end(), () => reader.end());
  const thread = { configurable: { thread_id: "chat-7", checkpoint_ns: "" } };
  const checkpoint = emptyCheckpoint();
  const saved = await writer.put(thread, checkpoint, { source: "loop", step: 1, parents: {} }, {});
  await writer.putWrites(saved, [["answer", 42]], "task");
  assert.deepEqual((await reader.getTuple(saved)).pendingWrites, [["task", "answer", 42]]);
  const listed = async () => {
    const ids = [];
    for await (const each of reader.list(thread, { filter: { source: "loop" } })) ids.push(each.checkpoint.id);
    return ids;
  };
  assert.deepEqual(await listed(), [checkpoint.id]);
  await writer.deleteThread("chat-7");
  assert.deepEqual(await listed(), []);

  const store = new RedisStore(await connect("redis4", url), { index: { dims: TOPICS.length, embed: embeddings } });
  await store.setup();
  for (const topic of TOPICS) await store.put(["notes", "ada"], topic, { text: `about the ${topic}` });
  assert.equal((await store.get(["notes", "ada"], "bread")).value.text, "about the bread");
  assert.deepEqual((await store.search(["notes"], { query: "a river", limit: 1 })).map((each) => each.key), ["river"]);
}

async function main() {
  const steps = { nodeRedis4, nodeRedis5, redisOm, langChain, langGraph };
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [name, url] = line.split(" ");
    await steps[name](url).catch((error) => failures.push(error.stack ?? String(error)));
    await Promise.allSettled(closers.splice(0).map((close) => close()));
    process.stdout.write(`${JSON.stringify(failures.splice(0))}\n`);
  }
}

main();

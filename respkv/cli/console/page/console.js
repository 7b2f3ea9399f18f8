// Asks for the data every other second, and shows it. Elements stay where they are, so that the keyboard does not lose its place.

import { showErrors, showEvents, showSlowCommands } from "./activity.js";
import { ask } from "./api.js";
import { buildCharts, drawCharts } from "./charts.js";
import { bytes, clock, confirmed, count, find, make, setText, showList } from "./dom.js";
import { describe, nameOf, nodeOf, setNodes, showNodes, stateOf } from "./nodes.js";
import { buildQuorums, showQuorums } from "./quorums.js";
import { buildRegions } from "./regions.js";
import { drawRing } from "./ring.js";
import { showTopKeys } from "./top_keys.js";

const INTERVAL_MS = 2000;

let data = null, holders = [], holdersOf = "", chosen = null, keyName = null, keyFound = null, refused = "";

function complain(text) {
  find("problem").hidden = !text;
  setText(find("problem"), text);
}

// Changes something. If that is refused, the reason stays until something else succeeds.
async function change(path, body) {
  refused = "";
  try {
    await ask(path, body);
  } catch (error) {
    refused = error.message;
  }
  await refresh().catch((error) => complain(error.message));
  return !refused;
}

const nodes = () => data.status.nodes;

// --- Network partitions between two nodes.

function showCut() {
  const selects = [find("cut-a"), find("cut-b")], names = nodes().map(nameOf);
  find("cut-form").hidden = !data.can_cut || names.length < 2;
  if (selects[0].dataset.names === names.join()) return;
  selects[0].dataset.names = names.join();
  selects.forEach((select, index) => {
    select.replaceChildren(...nodes().map((node) => make("option", { value: node.id }, nameOf(node))));
    select.selectedIndex = index;
  });
}

async function cut(first, second) {
  if (first === second) return complain("Choose two nodes.");
  const isConfirmed = await confirmed({
    question: `Partition the network between ${describe(nodeOf(first))} and ${describe(nodeOf(second))}?`,
    effect: "They ignore each other for 30 seconds. Commands that need both can time out.",
    answer: "Partition",
  });
  if (isConfirmed) await change("cut", [first, second]);
}

// --- Databases.

function showDatabases() {
  const { databases } = data.status, names = (ids) => ids.map((id) => nameOf(nodeOf(id))).join("  ");
  const isLinearizable = (each) => each.consistency === "linearizable";
  const leaderOf = (each) => data.problem || (isLinearizable(each) && !each.has_quorum) ? "none" : names([each.leader, ...each.far_leaders]);
  const shardsOf = ({ shards }) => {
    const lacking = shards.filter((shard) => !shard.leader).length;
    return `${shards.length}\u00a0shard${shards.length === 1 ? "" : "s"}${lacking ? `, ${lacking} without a leader` : ""}`;
  };
  const quorumsOf = (each) => isLinearizable(each) ? "majority" : `R=${each.r}\u00a0W=${each.w}`;
  find("databases-card").hidden = !databases.length;
  find("databases").tBodies[0].replaceChildren(...databases.map((each) => make("tr", { class: each.number in data.refusals ? "down" : "up" },
    make("td", {}, String(each.number)),
    make("td", { class: "state" }, each.number in data.refusals ? `no\u00a0quorum ${data.refusals[each.number]}` : "serving"),
    make("td", {}, each.consistency),
    make("td", { class: "extra" }, each.leader ? leaderOf(each) : each.shards.length ? shardsOf(each) : "distributed"),
    make("td", { class: "extra" }, names(each.replicas) || "–"),
    make("td", { class: "extra" }, quorumsOf(each)),
    make("td", { class: "extra" }, Object.entries(each.settings).map((pair) => pair.join(" ")).join(", ") || "–"),
    make("td", { class: "number" }, count(each.keys)),
    make("td", { class: "number extra" }, bytes(each.bytes)),
  )));
  const select = find("key-database"), numbers = [...new Set([0, ...databases.map((each) => each.number)])];
  if (select.dataset.numbers === numbers.join()) return;
  const before = Number(select.value);
  select.dataset.numbers = numbers.join();
  select.hidden = numbers.length < 2;
  select.replaceChildren(...numbers.map((number) => make("option", { value: number }, `db${number}`)));
  select.value = numbers.includes(before) ? before : 0;
}

// --- The ring and a key.

function choose(id) {
  chosen = chosen === id && !keyFound ? null : id;
  keyName = keyFound = null;
  showRing();
}

// The place of a replica in the preference list of its region. A linearizable database has one list for all regions.
function rankOf(replica) {
  const isOne = data.status.databases.some((each) => each.number === keyFound.database && each.consistency === "linearizable");
  return keyFound.preference_list.filter((id) => isOne || nodeOf(id)?.region === replica.region).indexOf(replica.id) + 1;
}

function showRing() {
  drawRing(find("ring"), {
    nodes: nodes(), copies: data.status.cluster.n, holders, databases: data.status.cluster.is_spread ? null : data.status.databases,
    separated: data.separated, chosen, found: keyFound, choose, rankOf,
  });
  const table = find("replicas");
  table.hidden = !keyFound;
  if (!keyFound) {
    setText(find("ring-note"), "Each arc is the share of the ring that a node owns.");
    return;
  }
  const list = keyFound.preference_list.map((id) => nameOf(nodeOf(id))).join(", ");
  const place = keyFound.is_spread ? `Slot ${keyFound.slot}` : `Database ${keyFound.database}`;
  const shard = keyFound.shard === null ? "" : `, shard ${keyFound.shard}`;
  setText(find("ring-note"), `${place}${shard}, ring partition ${keyFound.partition}. Preference list: ${list}`);
  table.tBodies[0].replaceChildren(...keyFound.replicas.map((replica) => make("tr", {},
    make("td", {}, `${data.status.regions.length ? `${replica.region} ` : ""}${rankOf(replica)}`),
    make("td", { class: "name" }, nameOf(nodeOf(replica.id))),
    make("td", {}, copyOf(replica)),
    make("td", {}, writtenAt(replica)),
    make("td", { class: "number" }, replica.type === "string" ? bytes(replica.size) : replica.type ? `${replica.size} elements` : "–"),
  )));
}

function copyOf(replica) {
  const kind = replica.type ?? (replica.version ? "deleted" : "no value");
  const what = replica.state === "in step" ? kind : replica.state === "stale" ? `stale ${kind}` : replica.state;
  const hints = replica.hints_for.map((id) => nameOf(nodeOf(id))).join(" ");
  const values = replica.siblings > 1 ? `, ${replica.siblings} values` : "";
  return what + values + (hints ? `, with a hint for ${hints}` : "");
}

// A version is "milliseconds.counter@actor".
function writtenAt(replica) {
  const time = parseInt(replica.version ?? "", 10);
  return time ? clock(time / 1000) : "–";
}

async function lookUp() {
  const name = keyName;
  if (name === null) return;
  const found = await ask(`key?name=${encodeURIComponent(name)}&database=${find("key-database").value || 0}`);
  if (name === keyName) keyFound = found;
}

// --- The whole page.

const showRegions = buildRegions((regions) => change("link", regions));

function showSummary() {
  const { n, r, w, epoch, agreed } = data.status.cluster;
  const states = new Map();
  for (const node of nodes()) states.set(stateOf(node), (states.get(stateOf(node)) ?? 0) + 1);
  const parts = [[...states].map(([state, number]) => `${number} ${state}`).join(", "), `N=${n} R=${r} W=${w}`, `ring epoch ${epoch} known to ${agreed} nodes`];
  setText(find("summary"), data.problem ? "" : parts.join("  ·  "));
}

function showVerdict({ level, headline, notes }) {
  find("verdict").className = `card ${level}`;
  setText(find("headline"), headline);
  setText(find("notes"), notes.join("\n"));
}

async function refresh() {
  data = await ask("data");
  complain(data.problem && !data.status ? `No node answers: ${data.problem}` : refused);
  if (!data.status) return;
  find("page").hidden = false;
  setNodes(nodes());
  showVerdict(data.verdict);
  showList(find("outlook"), data.summary, ({ title, text, needs_attention }) =>
    make("li", { class: needs_attention && "attention" }, make("b", {}, `${title}: `), text));
  const seen = JSON.stringify([data.status.cluster, nodes().map((node) => [node.state, node.unfit]), data.ring_parts]);
  if (seen !== holdersOf) [holders, holdersOf] = [await ask("ring"), seen];
  showDatabases();
  if (!data.problem) await lookUp();
  showSummary();
  showRegions(data.status.regions, data.link);
  showRing();
  showNodes(data, (node, action) => change("node", { node: node.id, action }));
  showCut();
  showTopKeys(nodes());
  showQuorums(data);
  showEvents(data.events);
  showErrors(data.errors);
  showSlowCommands(data.slow_commands, data.slowlog_refusal);
  drawCharts(data.series, data.events);
}

async function run() {
  for (;;) {
    try {
      await refresh();
    } catch (error) {
      complain(error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
  }
}

find("key-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  keyName = find("key").value || null;
  keyFound = null;
  try {
    await lookUp();
    showRing();
  } catch (error) {
    complain(error.message);
  }
});
find("cut-form").addEventListener("submit", (event) => {
  event.preventDefault();
  cut(find("cut-a").value, find("cut-b").value);
});
find("traffic").addEventListener("change", (event) => change("traffic", event.target.checked));
buildQuorums((settings) => change("settings", settings));
buildCharts(find("charts"));
run();

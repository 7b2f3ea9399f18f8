// Asks for the data every other second, and shows it. Elements stay where they are, so that the keyboard does not lose its place.

import { buildCharts, drawCharts } from "./charts.js";
import { bytes, count, find, make, milliseconds, percent, setText } from "./dom.js";
import { buildRegions } from "./regions.js";
import { drawRing } from "./ring.js";

const INTERVAL_MS = 2000, CHANGING_MS = 20000, COPIES_OFFERED_MAX = 7;

// The token is in the address that the command prints. It is kept for this tab, and taken out of the address.
function takeToken() {
  if (location.hash.length < 2) return;
  sessionStorage.setItem("token", location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
}
takeToken();
// After a restart of the console, somebody may open the new address in the old tab. The browser does not load the page again then.
addEventListener("hashchange", takeToken);

let data = null, holders = [], holdersOf = "", chosen = null, keyName = null, keyFound = null, refused = "";

async function ask(path, body) {
  const options = { headers: { "X-Console-Token": sessionStorage.getItem("token") ?? "" } };
  if (body !== undefined) Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  let response;
  try {
    response = await fetch(path, options);
  } catch {
    throw new Error("The console has ended. Start it again with `respkv console`.");
  }
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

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
}

function confirmed(question, answer) {
  const dialog = find("question");
  setText(dialog.querySelector("p"), question);
  setText(dialog.querySelector("[value=yes]"), answer);
  dialog.returnValue = "no";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

// --- Nodes.

const nodes = () => data.status.nodes;
const haveSame = (field) => new Set(nodes().map((node) => node[field])).size === 1;
// The part of the address in which nodes differ.
const nameOf = (node) => !node ? "?" : haveSame("host") ? `:${node.port}` : haveSame("port") ? node.host : `${node.host}:${node.port}`;
const nodeOf = (id) => nodes().find((node) => node.id === id);
const placeOf = (node) => [data.status.regions.length ? node.region : "", node.zone].filter((name) => name).join(" / ") || "–";

function stateOf(node) {
  if (node.standing === "left" || (node.state === "up" && node.standing !== "member")) return node.standing;
  return node.rebuilding && node.state === "up" ? "filling" : node.state;
}

const rows = new Map();
// When somebody has stopped or started a node, and its state then. The others need some seconds to notice.
const changing = new Map();

async function act({ id }, action) {
  changing.set(id, { since: Date.now(), state: nodeOf(id).state });
  showNodes();
  await change("node", { node: id, action });
  if (refused) changing.delete(id);
}

function makeRow(node) {
  const cells = Array.from({ length: 9 }, (_, index) =>
    make("td", { class: ["", "", "extra", "number extra", "number", "number extra", "number", "extra", "actions"][index] }));
  const buttons = {
    stop: make("button", { onclick: () => act(node, "stop"), title: "SHUTDOWN: ends cleanly" }, "Stop"),
    kill: make("button", { onclick: () => act(node, "kill"), title: "SIGKILL: like a crash" }, "Kill"),
    start: make("button", { onclick: () => act(node, "start") }, "Start"),
  };
  cells[8].append(...Object.values(buttons));
  const row = make("tr", {}, ...cells);
  find("nodes").tBodies[0].append(row);
  return { row, cells, buttons };
}

function showNodes() {
  setText(find("place-title"), !data.status.regions.length ? "Zone" : nodes().some((node) => node.zone) ? "Region / zone" : "Region");
  for (const [id, { row }] of rows) if (!nodeOf(id)) (row.remove(), rows.delete(id));
  for (const node of nodes()) {
    if (!rows.has(node.id)) rows.set(node.id, makeRow(node));
    const { row, cells, buttons } = rows.get(node.id);
    const state = stateOf(node), isDown = node.state === "down";
    row.className = state;
    const last = changing.get(node.id), isChanging = last?.state === node.state && Date.now() < last.since + CHANGING_MS;
    const texts = [`${node.host}:${node.port}`, isChanging ? (isDown ? "starting …" : "stopping …") : state, placeOf(node), percent(node.owns_ratio), count(node.keys),
      bytes(data.memory[node.id]), count(node.hints_held_for), node.release ? `${node.release} (reads format ${node.newest_format})` : "–"];
    texts.forEach((text, index) => setText(cells[index], text));
    const isOurs = data.controllable.includes(node.id);
    buttons.stop.hidden = buttons.kill.hidden = !isOurs || isDown;
    buttons.start.hidden = !isOurs || !isDown;
    for (const [action, button] of Object.entries(buttons)) button.setAttribute("aria-label", `${action} ${node.host}:${node.port}`);
  }
}

function showCut() {
  const selects = [find("cut-a"), find("cut-b")], names = nodes().map((node) => `${node.host}:${node.port}`);
  find("cut-form").hidden = !data.can_cut || names.length < 2;
  if (selects[0].dataset.names === names.join()) return;
  selects[0].dataset.names = names.join();
  selects.forEach((select, index) => {
    select.replaceChildren(...nodes().map((node, place) => make("option", { value: node.id }, names[place])));
    select.selectedIndex = index;
  });
}

// --- Databases.

function showDatabases() {
  const { databases } = data.status, names = (ids) => ids.map((id) => nameOf(nodeOf(id))).join("  ");
  const isLinearizable = (each) => each.consistency === "linearizable";
  const leaderOf = (each) => isLinearizable(each) && !each.has_quorum ? "none" : names([each.leader, ...each.far_leaders]);
  const quorumsOf = (each) => isLinearizable(each) ? "majority" : `R=${each.r} W=${each.w}`;
  find("databases-card").hidden = !databases.length;
  find("databases").tBodies[0].replaceChildren(...databases.map((each) => make("tr", {},
    make("td", {}, String(each.number)),
    make("td", {}, each.consistency),
    make("td", {}, each.leader ? leaderOf(each) : "spread over the ring"),
    make("td", { class: "extra" }, names(each.replicas) || "–"),
    make("td", {}, `${quorumsOf(each)}${each.has_quorum ? "" : ", not reached"}`),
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
    separated: data.separated, chosen, found: keyFound, choose, nameOf, stateOf, rankOf,
  });
  const table = find("replicas");
  table.hidden = !keyFound;
  if (!keyFound) {
    setText(find("ring-note"), "Choose a node to see which partitions it holds, or type in a key.");
    return;
  }
  const list = keyFound.preference_list.map((id) => nameOf(nodeOf(id))).join("  ");
  const place = keyFound.is_spread ? `Slot ${keyFound.slot}` : `Database ${keyFound.database}`;
  setText(find("ring-note"), `${place}, partition ${keyFound.partition}. Preference list: ${list}`);
  table.tBodies[0].replaceChildren(...keyFound.replicas.map((replica) => make("tr", {},
    make("td", {}, `${data.status.regions.length ? `${replica.region} ` : ""}${rankOf(replica)}`),
    make("td", {}, nameOf(nodeOf(replica.id))),
    make("td", {}, copyOf(replica)),
    make("td", {}, writtenAt(replica)),
    make("td", { class: "number" }, replica.type === "string" ? bytes(replica.size) : replica.type ? `${replica.size} elements` : "–"),
  )));
}

function copyOf(replica) {
  const kind = replica.type ?? (replica.version ? "deleted" : "no value");
  const what = replica.state === "in step" ? kind : replica.state === "stale" ? `older ${kind}` : replica.state;
  const hints = replica.hints_for.map((id) => nameOf(nodeOf(id))).join(" ");
  const values = replica.siblings > 1 ? `, ${replica.siblings} values` : "";
  return what + values + (hints ? `, with a hint for ${hints}` : "");
}

// A version is "milliseconds.counter@actor".
function writtenAt(replica) {
  const time = parseInt(replica.version ?? "", 10);
  return time ? new Date(time).toLocaleTimeString("en-GB", { timeStyle: "medium" }) : "–";
}

async function lookUp() {
  const name = keyName;
  if (name === null) return;
  const found = await ask(`key?name=${encodeURIComponent(name)}&database=${find("key-database").value || 0}`);
  if (name === keyName) keyFound = found;
}

// --- N, R and W.

function showSwitches(id, options, current, onchange) {
  const place = find(id), wanted = options.map(([value]) => value).join();
  if (place.dataset.options !== wanted) {
    place.dataset.options = wanted;
    place.querySelectorAll("label").forEach((label) => label.remove());
    place.append(...options.map(([value, label]) => make("label", {},
      make("input", { type: "radio", name: id, value, onchange: () => onchange(value) }), make("span", {}, label))));
  }
  for (const input of place.querySelectorAll("input")) input.checked = input.value === String(current);
}

async function changeCopies(n) {
  if (await confirmed(`Keep ${n} copies of each key? Data moves in the background, which can take a while.`, "Change N")) {
    await change("settings", { "replication-factor": String(n) });
  }
  showQuorums();
}

function showQuorums() {
  const { n, r, w, sloppy } = data.status.cluster;
  const members = nodes().filter((node) => node.standing === "member" && node.region === data.status.cluster.region).length;
  const copies = Array.from({ length: Math.max(n, Math.min(members, COPIES_OFFERED_MAX)) }, (_, index) => index + 1);
  showSwitches("n", copies.map((value) => [value, String(value)]), n, changeCopies);
  showSwitches("sloppy", [["yes", "Others stand in"], ["no", "Strict"]], sloppy, (value) => change("settings", { "sloppy-quorum": value }));
  showCosts(n, r, w);
  const sight = r + w <= n ? "R + W is not more than N: a read can return an older value, most often after a replica was away."
    : sloppy === "yes" ? "A read meets the last acknowledged write, unless others stand in for replicas that are down."
      : "A read always meets the last acknowledged write.";
  const life = sloppy === "yes" ? "" : ` Reads need ${r} live replicas of a key, and writes ${w}.`;
  const reach = data.status.regions.length ? " N, R and W count inside each region. Writes of other regions arrive after the lag." : "";
  setText(find("promise"), sight + life + reach);
  setText(find("grid-note"), "A read waits for R replicas, a write for W. Choose a field to change both. "
    + (data.costs.length ? "The small figures are the usual times of a read / a write." : "Send test traffic to learn what each choice costs."));
  showMeasured(r, w);
}

function showCosts(n, r, w) {
  const table = find("costs");
  if (table.dataset.n !== String(n)) {
    table.dataset.n = n;
    table.style.setProperty("--columns", n);
    const numbers = Array.from({ length: n }, (_, index) => index + 1);
    table.replaceChildren(
      make("colgroup", {}, make("col")),
      make("thead", {}, make("tr", {}, make("td"), ...numbers.map((each) => make("th", { scope: "col" }, `R=${each}`)))),
      make("tbody", {}, ...numbers.map((row) => make("tr", {}, make("th", { scope: "row" }, `W=${row}`), ...numbers.map((column) =>
        make("td", {}, make("button", {
          "data-r": column, "data-w": row,
          onclick: () => change("settings", { "read-quorum": String(column), "write-quorum": String(row) }),
        }, make("span"), make("small"))))))),
    );
  }
  for (const button of table.querySelectorAll("button")) {
    const [column, row] = [Number(button.dataset.r), Number(button.dataset.w)];
    const cost = data.costs.find((each) => each.r === column && each.w === row);
    button.setAttribute("aria-pressed", String(column === r && row === w));
    const [first, second] = button.children;
    first.className = column + row > n ? "" : "stale";
    setText(first, column + row > n ? "current" : cost?.stale_ratio ? `${percent(cost.stale_ratio)} old` : "can be old");
    setText(second, cost ? `${cost.read_ms[0].toFixed(1)} / ${cost.write_ms[0].toFixed(1)} ms` : "");
    button.setAttribute("aria-label", `R=${column} W=${row}: ${first.textContent} ${second.textContent}`);
  }
}

function showMeasured(r, w) {
  const cost = data.costs.find((each) => each.r === r && each.w === w), { measured, traffic } = data;
  setText(find("chosen"), `With R=${r} and W=${w}`);
  const pair = (low, high) => low == null ? "–" : `${milliseconds(low)}, ${milliseconds(high)}`;
  const lines = [
    ["Older values after a write", cost && percent(cost.stale_ratio), traffic.reads ? `${percent(traffic.stale / traffic.reads)} of ${count(traffic.reads)}` : "–"],
    ["99.9 % current after", cost && milliseconds(cost.fresh_after_ms), ""],
    ["Read time: median, p99", cost && pair(...cost.read_ms), pair(measured.reads_p50_ms, measured.reads_p99_ms)],
    ["Write time: median, p99", cost && pair(...cost.write_ms), pair(measured.writes_p50_ms, measured.writes_p99_ms)],
  ];
  find("measured").tBodies[0].replaceChildren(...lines.map(([label, predicted, seen]) => make("tr", {},
    make("td", {}, label), make("td", { class: "number" }, predicted ?? "–"), make("td", { class: "number" }, seen))));
  find("traffic").checked = traffic.is_on;
}

// --- The whole page.

const showRegions = buildRegions((regions) => change("link", regions));

// Whether no node of one region hears a node of the other one.
function areApart(first, second) {
  const running = (region) => nodes().filter((node) => node.region === region && node.id in data.memory);
  return running(first).every((a) => running(second).every((b) => data.separated.some((pair) => pair.includes(a.id) && pair.includes(b.id))));
}

function showSummary() {
  const { epoch, agreed } = data.status.cluster;
  const states = new Map();
  for (const node of nodes()) states.set(stateOf(node), (states.get(stateOf(node)) ?? 0) + 1);
  const parts = [[...states].map(([state, number]) => `${number} ${state}`).join(", "), `ring ${epoch} known to ${agreed} nodes`];
  const pairs = data.separated.map((pair) => pair.map(nodeOf)).map(([a, b]) =>
    a && b && a.region !== b.region && areApart(a.region, b.region) ? [a.region, b.region].sort() : [nameOf(a), nameOf(b)]);
  for (const names of new Set(pairs.map((pair) => pair.join(" and ")))) parts.push(`${names} do not hear each other`);
  setText(find("summary"), parts.join("  ·  "));
  // The command line shows ids, and this page shows addresses.
  setText(find("notes"), nodes().reduce((text, node) => text.replaceAll(node.name, `${node.host}:${node.port}`), data.notes.join("\n")));
}

async function refresh() {
  data = await ask("data");
  complain(data.problem ? `No node answers: ${data.problem}` : refused);
  if (!data.status) return;
  find("page").hidden = false;
  if (data.problem) for (const node of nodes()) Object.assign(node, { state: "down", keys: null });
  const seen = JSON.stringify([data.status.cluster, nodes().map((node) => node.state), data.ring_parts]);
  if (seen !== holdersOf) [holders, holdersOf] = [await ask("ring"), seen];
  showDatabases();
  if (!data.problem) await lookUp();
  showSummary();
  showRegions(data.status.regions, data.link);
  showRing();
  showNodes();
  showCut();
  showQuorums();
  drawCharts(data.series);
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
  const [first, second] = [find("cut-a").value, find("cut-b").value];
  if (first === second) complain("Choose two nodes.");
  else change("cut", [first, second]);
});
find("traffic").addEventListener("change", (event) => change("traffic", event.target.checked));
buildCharts(find("charts"));
run();

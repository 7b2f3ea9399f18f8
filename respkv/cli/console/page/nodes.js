// The nodes: their names and colours, their table, and the questions before one is stopped or killed.
// A node has the name that `respkv status`, the logs and the errors use. Its address is only shown beside it.

import { bytes, confirmed, count, find, make, percent, setText } from "./dom.js";

const CHANGING_MS = 20000, COLOURS = 10;
export const NAMED_MAX = 10;

let nodes = [];
const colours = new Map();

// A node keeps its colour when others come and go.
export function setNodes(latest) {
  nodes = latest;
  for (const id of colours.keys()) if (!nodeOf(id)) colours.delete(id);
  for (const { id } of nodes.filter((node) => !colours.has(node.id))) {
    const taken = new Set(colours.values());
    let colour = 0;
    while (taken.has(colour)) colour++;
    colours.set(id, colour);
  }
}

export const nodeOf = (id) => nodes.find((node) => node.id === id);
export const nameOf = (node) => node?.name ?? "?";
const addressOf = ({ host, port }) => `${host.includes(":") ? `[${host}]` : host}:${port}`;
export const describe = (node) => `${nameOf(node)} (${addressOf(node)})`;
export const colourOf = (node) => `colour${colours.get(node.id) % COLOURS}`;

export function stateOf(node) {
  if (node.standing === "left" || (node.state === "up" && node.standing !== "member")) return node.standing;
  if (node.state !== "up") return node.state;
  return node.rebuilding ? "rebuilding" : node.unfit ? "unfit" : node.state;
}

// --- The table.

let data = null, request = null;
const rows = new Map();
// When somebody has stopped or started a node, and its state then. The others need some seconds to notice.
const changing = new Map();

function shownState(node) {
  const last = changing.get(node.id);
  if (last?.state !== node.state || Date.now() > last.since + CHANGING_MS) changing.delete(node.id);
  return !changing.has(node.id) ? stateOf(node) : node.state === "down" ? "starting" : "stopping";
}

const archiveOf = ({ archive }) => !archive ? "–" : archive.has_base ? `${archive.age_s} s old` : "empty";

const memoryOf = ({ id, memory }) => bytes(data.memory[id]) + (memory?.process_bytes_max ? ` / ${bytes(memory.process_bytes_max)}` : "");
const recordsOf = ({ memory }) => memory?.used_bytes_max ? `Records and indexes take ${bytes(memory.used_bytes)} of maxmemory ${bytes(memory.used_bytes_max)}` : "";

const COLUMNS = [
  { title: "Node", style: "name", text: nameOf },
  { title: "State", style: "state", text: shownState, tip: (node) => node.problem?.text },
  { title: "Address", style: "extra", text: addressOf },
  { title: "Region", style: "extra", text: (node) => node.region, isShown: () => data.status.regions.length > 0 },
  { title: "Zone", style: "extra", text: (node) => node.zone || "–", isShown: () => nodes.some((node) => node.zone) },
  { title: "Owns", style: "number extra", text: (node) => percent(node.owns_ratio) },
  { title: "Keys", style: "number extra", text: (node) => count(node.keys) },
  { title: "Hints", style: "number", text: (node) => count(node.hints_held_for), tip: () => "Writes that other nodes keep for it" },
  { title: "Clients", style: "number extra", text: (node) => count(data.clients[node.id]) },
  { title: "Memory", style: "number extra", text: memoryOf, tip: recordsOf, isShort: (node) => node.memory_full || node.memory_exceeded },
  { title: "Free disk", style: "number", text: (node) => bytes(data.free_disk[node.id]), isShort: (node) => node.refuses_writes.includes("min-free-disk") },
  { title: "Release", style: "number extra", text: (node) => node.release ?? "–", tip: (node) => node.release && `Reads format ${node.newest_format}` },
  { title: "Archive", style: "number extra", text: archiveOf, tip: (node) => node.archive?.problem, isShort: (node) => Boolean(node.archive?.problem), isShown: () => nodes.some((node) => node.archive) },
];

// Says what the cluster is left with once this node is down.
function riskOf(node) {
  const { r, w } = data.status.cluster, where = data.status.regions.length ? ` in ${node.region}` : "";
  const others = nodes.filter((each) => each.id !== node.id && each.region === node.region && each.standing === "member");
  const down = others.filter((each) => each.state === "down" || changing.has(each.id)), left = others.length - down.length;
  const already = down.length ? `${down.length > NAMED_MAX ? `${down.length} nodes` : down.map(nameOf).join(", ")} ${down.length === 1 ? "is" : "are"} down already. ` : "";
  const few = left === 0 ? `No node stays up${where}.` : `Only ${left} ${left === 1 ? "node stays" : "nodes stay"} up${where}, too few for R=${r} W=${w}.`;
  return already + (left < Math.max(r, w) ? few : "");
}

const QUESTIONS = {
  stop: ["Stop", "It transfers its leadership, and exits. Its clients lose their connections."],
  kill: ["Kill", "It ends at once, as in a crash. Its clients lose their connections, and commands in flight can time out."],
};

async function act(id, action) {
  const node = nodeOf(id);
  if (action in QUESTIONS) {
    const [answer, effect] = QUESTIONS[action];
    if (!await confirmed({ question: `${answer} ${describe(node)}?`, effect, warning: riskOf(node), answer })) return;
  }
  changing.set(id, { since: Date.now(), state: node.state });
  showNodes(data, request);
  if (!await request(node, action)) changing.delete(id);
}

function makeRow({ id, name }) {
  const cells = COLUMNS.map(({ style }) => make("td", { class: style }));
  const button = (action, text) => make("button", { onclick: () => act(id, action), "aria-label": `${action} ${name}` }, text);
  const buttons = { stop: button("stop", "Stop"), kill: button("kill", "Kill"), start: button("start", "Start") };
  const row = make("tr", {}, ...cells, make("td", { class: "actions" }, ...Object.values(buttons)));
  return { row, cells, buttons };
}

// `requestAction` gets a node and "stop", "kill" or "start", and returns whether that was accepted.
export function showNodes(latest, requestAction) {
  [data, request] = [latest, requestAction];
  const areHidden = COLUMNS.map(({ isShown }) => isShown?.() === false);
  find("nodes").tHead.replaceChildren(make("tr", {}, ...COLUMNS.map(({ title, style }, index) =>
    make("th", { class: style.replace(/name|state/, ""), hidden: areHidden[index] }, title)), make("th")));
  for (const [id, { row }] of rows) if (!nodeOf(id)) (row.remove(), rows.delete(id));
  const body = find("nodes").tBodies[0], focused = document.activeElement;
  for (const [place, node] of data.node_order.map(nodeOf).entries()) {
    if (!rows.has(node.id)) rows.set(node.id, makeRow(node));
    const { row, cells, buttons } = rows.get(node.id);
    if (body.rows[place] !== row) body.insertBefore(row, body.rows[place] ?? null);
    row.className = `${stateOf(node)} ${colourOf(node)}${shownState(node) === stateOf(node) ? "" : " change"}`;
    COLUMNS.forEach(({ text, tip, isShort }, index) => {
      setText(cells[index], text(node));
      Object.assign(cells[index], { hidden: areHidden[index], title: tip?.(node) ?? "" });
      cells[index].classList.toggle("short", isShort?.(node) ?? false);
    });
    const isOurs = data.controllable.includes(node.id), isDown = node.state === "down";
    buttons.stop.hidden = buttons.kill.hidden = !isOurs || isDown;
    buttons.start.hidden = !isOurs || !isDown;
  }
  // A row that is moved loses the focus.
  if (focused !== document.activeElement) focused.focus({ preventScroll: true });
}

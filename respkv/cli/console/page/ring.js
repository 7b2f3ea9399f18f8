// The ring: the share of each node, by region or zone, and the way from a key to its replicas.
// Neighbouring partitions have different owners, and in the order of their slots the colours would blend to grey.
// So the partitions that a node owns are drawn as one arc.

import { make, percent } from "./dom.js";
import { NAMED_MAX, colourOf, describe, nameOf, nodeOf, stateOf } from "./nodes.js";

const WIDTH = 350, HEIGHT = 316, BAND = 80, INSIDE = 71, ZONES = 94, NODES = [134, 127];
const SLOTS = 16384, DATABASES = 16, CUTS_MAX = 45;

function at(turn, across, up = across) {
  const angle = turn * 2 * Math.PI - Math.PI / 2;
  return [WIDTH / 2 + across * Math.cos(angle), HEIGHT / 2 + up * Math.sin(angle)].map((value) => Number(value.toFixed(1)));
}
const arc = (from, to, radius) => `M${at(from, radius)}A${radius} ${radius} 0 ${to - from > 0.5 ? 1 : 0} 1 ${at(to, radius)}`;

// Each node has a sector. The one with the largest share of its region fills it.
function placesOf(nodes) {
  const sorted = [...nodes].sort((a, b) => a.region.localeCompare(b.region) || a.zone.localeCompare(b.zone));
  return new Map(sorted.map((node, index) => {
    const largest = Math.max(...nodes.filter((each) => each.region === node.region).map((each) => each.owns_ratio ?? 0));
    const length = (node.owns_ratio ?? 0) / (largest || 1) * (1 / nodes.length - Math.min(0.008, 0.2 / nodes.length));
    const turn = index / nodes.length;
    return [node.id, { node, turn, from: turn - length / 2, length }];
  }));
}

function drawGroups(places, groupOf) {
  const groups = new Map(), margin = 0.42 / places.size;
  for (const { node, turn } of places.values()) groups.set(groupOf(node), [...groups.get(groupOf(node)) ?? [], turn]);
  if (groups.size < 2) return [];
  const arcs = [...groups.values()].map((turns) => make("path", { class: "zone", d: arc(turns[0] - margin, turns.at(-1) + margin, ZONES) }));
  if (places.size <= NAMED_MAX || groups.size > NAMED_MAX) return arcs;
  // Nodes without names have no captions that would tell their group.
  return [...arcs, ...[...groups].map(([name, turns]) => {
    const turn = (turns[0] + turns.at(-1)) / 2, [x, y] = at(turn, ZONES + 12), isBelow = turn > 0.25 && turn < 0.75;
    return make("text", { x, y, class: "quiet", transform: `rotate(${turn * 360 + (isBelow ? 180 : 0)} ${x} ${y})` }, name);
  })];
}

// The key lies on the arc of its first replica, in each region.
function drawWays(places, found, rankOf) {
  const inside = found.is_spread ? found.slot / SLOTS : (found.database + 0.5) / DATABASES;
  const ways = [], spots = [];
  let turn = 0, region = null;
  const replicas = found.replicas.filter(({ id }) => places.has(id));
  const isOneList = replicas.filter((replica) => rankOf(replica) === 1).length < 2;
  for (const replica of replicas.sort((a, b) => (isOneList ? 0 : a.region.localeCompare(b.region)) || rankOf(a) - rankOf(b))) {
    const place = places.get(replica.id);
    if (region === null || (!isOneList && replica.region !== region)) {
      [turn, region] = [place.from + inside * place.length, replica.region];
      const [cx, cy] = at(turn, BAND);
      spots.push(make("circle", { class: "spot", cx, cy, r: 7 }));
    } else {
      ways.push(make("path", { class: `way ${replica.role}`, d: `M${at(turn, BAND)}Q${at(0, 0)} ${at(place.turn, INSIDE)}` }));
    }
  }
  return [...ways, ...spots];
}

function linesAbout(node, holders, databases) {
  const slots = holders.filter(([, , ids]) => ids.includes(node.id)).reduce((sum, [first, last]) => sum + last + 1 - first, 0);
  const held = databases ? `has ${databases.filter(({ replicas }) => replicas.includes(node.id)).length} databases`
    : slots ? `has ${percent(slots / SLOTS)} of keys` : "";
  return [nameOf(node), `owns ${percent(node.owns_ratio)}`, held];
}

function drawNode({ node, turn }, { isNamed, group, isChosen, rank, choose }) {
  const state = stateOf(node), [x, y] = at(turn, ...NODES), [width, height] = isNamed ? [74, 22] : [10, 10];
  const caption = isNamed ? [group, state === "up" ? "" : state].filter((text) => text).join(", ") : "";
  const element = make("g", {
    class: `node ${state} ${colourOf(node)}${isChosen ? " chosen" : ""}${isNamed ? "" : " dot"}`, tabindex: 0, role: "button", "data-node": node.id,
    "aria-pressed": String(isChosen), "aria-label": `${nameOf(node)}, ${state}`,
    onclick: () => choose(node.id),
    onkeydown: (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      choose(node.id);
    },
  },
  make("title", {}, isNamed ? describe(node) : `${describe(node)}, ${state}`),
  make("rect", { x: x - width / 2, y: y - height / 2, width, height, rx: height / 2 }),
  make("text", { x, y, class: "name" }, isNamed ? nameOf(node) : ""),
  make("text", { x, y: y < HEIGHT / 2 - 1 ? y - 20 : y + 20, class: "quiet halo" }, caption));
  if (rank) {
    const [cx, cy] = [x + width / 2 - 4, y + (y < HEIGHT / 2 - 1 ? 1 : -1) * (height / 2 + 2)];
    element.append(make("circle", { class: "spot", cx, cy, r: 9 }), make("text", { class: "badge-text", x: cx, y: cy }, String(rank)));
  }
  return element;
}

// `chosen` is the id of a node or null, `found` the reply about a key or null.
// `databases` is null unless the ring has no distributed database.
export function drawRing(place, { nodes, copies, holders, databases, separated, chosen, found, choose, rankOf }) {
  const hasRegions = new Set(nodes.map((node) => node.region)).size > 1, groupOf = (node) => hasRegions ? node.region : node.zone;
  const places = placesOf(nodes), shown = found ? undefined : nodeOf(chosen);
  const svg = make("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "group", "aria-label": "The ring and its nodes" });
  for (const { node, from, length } of places.values()) {
    const style = `share ${node.state} ${colourOf(node)}${shown && shown !== node ? " faint" : ""}`;
    svg.append(make("path", { class: style, d: arc(from, from + length, BAND) }));
  }
  svg.append(...drawGroups(places, groupOf));
  // A partition between zones has hundreds of pairs, whose lines would fill the ring. A sample of them shows its sides.
  const cuts = separated.filter((ids) => ids.every((id) => places.has(id))), step = Math.ceil(cuts.length / CUTS_MAX);
  for (const pair of cuts.filter((_, index) => index % step === 0)) {
    svg.append(make("path", { class: cuts.length > NAMED_MAX ? "cut many" : "cut", d: `M${pair.map((id) => at(places.get(id).turn, INSIDE)).join("L")}` }));
  }
  if (found) svg.append(...drawWays(places, found, rankOf));
  else {
    const lines = shown ? linesAbout(shown, holders, databases) : [`N=${copies}`, "replicas per key", hasRegions ? "in each region" : ""];
    svg.append(...lines.map((text, line) => make("text", { x: WIDTH / 2, y: HEIGHT / 2 + [-14, 6, 21][line], class: `halo ${line ? "quiet" : "big"}` }, text)));
  }
  for (const each of places.values()) {
    const replica = found?.replicas.find(({ id }) => id === each.node.id);
    svg.append(drawNode(each, {
      isNamed: nodes.length <= NAMED_MAX, group: groupOf(each.node), isChosen: each.node === shown, rank: replica && rankOf(replica), choose,
    }));
  }
  const focused = document.activeElement?.dataset?.node;
  place.replaceChildren(svg);
  if (focused) [...svg.querySelectorAll(".node")].find((node) => node.dataset.node === focused)?.focus();
}

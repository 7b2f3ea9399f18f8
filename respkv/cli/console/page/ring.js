// The ring: its partitions, the nodes around it by region or zone, and the way from a key to its replicas.

import { make, percent } from "./dom.js";

const CENTRE = 250, BAND = 118, NODES = 180, ZONES = 222, SLOTS = 16384, DATABASES = 16, SHORT = 6;

const at = (turn, radius) => {
  const angle = turn * 2 * Math.PI - Math.PI / 2;
  return [CENTRE + radius * Math.cos(angle), CENTRE + radius * Math.sin(angle)].map((value) => value.toFixed(1));
};
const arc = (from, to, radius) => `M${at(from, radius)}A${radius} ${radius} 0 ${to - from > 0.5 ? 1 : 0} 1 ${at(to, radius)}`;

const partsOf = (holders, id) => holders.filter(([, , nodes]) => nodes.includes(id));
const partOf = ({ number, replicas }) => [number * SLOTS / DATABASES, (number + 1) * SLOTS / DATABASES - 1, replicas];
const arcOf = ([first, last]) => arc(first / SLOTS, Math.min((last + 1) / SLOTS, first / SLOTS + 0.9999), BAND);

function groupArcs(places, groupOf) {
  const parts = [];
  for (let first = 0; first < places.length;) {
    const group = groupOf(places[first].node);
    let last = first;
    while (last + 1 < places.length && groupOf(places[last + 1].node) === group) last++;
    const margin = 0.32 / places.length;
    const [from, to] = [places[first].turn - margin, places[last].turn + margin];
    parts.push(make("path", { class: "zone", d: arc(from, to, ZONES) }));
    const [x, y] = at((from + to) / 2, ZONES + 12);
    const side = Math.abs(x - CENTRE) < 60 ? "" : x > CENTRE ? " right" : " left";
    parts.push(make("text", { x, y, class: `quiet${side}` }, group));
    first = last + 1;
  }
  return parts;
}

// `chosen` is the id of a node or null, `found` the reply about a key or null.
// `databases` is null unless the ring has no spread keys. It then shows these instead of slots.
export function drawRing(place, { nodes, copies, holders, databases, separated, chosen, found, choose, nameOf, stateOf, rankOf }) {
  const hasRegions = new Set(nodes.map((node) => node.region)).size > 1;
  const groupOf = (node) => hasRegions ? node.region : node.zone;
  const sorted = [...nodes].sort((a, b) => a.region.localeCompare(b.region) || a.zone.localeCompare(b.zone));
  const places = sorted.map((node, index) => ({ node, turn: index / sorted.length }));
  const byId = new Map(nodes.map((node) => [node.id, node]));
  const turns = new Map(places.map(({ node, turn }) => [node.id, turn]));
  const svg = make("svg", { viewBox: "-40 0 580 500", role: "group", "aria-label": "The ring and its nodes" });
  svg.append(make("circle", { class: "band", cx: CENTRE, cy: CENTRE, r: BAND, pathLength: 128 }));
  if (!found) {
    const parts = partsOf(databases ? databases.map(partOf) : holders, chosen);
    const share = parts.reduce((sum, [first, last]) => sum + last + 1 - first, 0) / SLOTS;
    const [amount, what] = databases ? [String(parts.length), "databases in use"] : [percent(share), "of the spread keys"];
    svg.append(
      make("path", { class: "held", d: parts.map(arcOf).join("") }),
      make("text", { x: CENTRE, y: CENTRE - 11, class: "big" }, chosen ? amount : `N=${copies}`),
      make("text", { x: CENTRE, y: CENTRE + 12, class: "quiet" }, chosen ? `${what} are on ${nameOf(byId.get(chosen))}` : hasRegions ? "copies in each region" : "copies of each key"),
    );
  }
  if (nodes.some(groupOf)) svg.append(...groupArcs(places, groupOf));

  for (const pair of separated) {
    const [from, to] = pair.map((id) => at(turns.get(id) ?? 0, NODES));
    svg.append(make("path", { class: "cut", d: `M${from}L${to}` }));
  }
  const ranks = new Map();
  if (found) {
    const turn = found.is_spread ? found.slot / SLOTS : (found.database + 0.5) / DATABASES;
    const [x, y] = at(turn, BAND);
    for (const replica of found.replicas) {
      ranks.set(replica.id, rankOf(replica));
      if (!turns.has(replica.id)) continue;
      const bend = at(turn, BAND * 0.25);
      svg.append(make("path", { class: `way ${replica.role}`, d: `M${x} ${y}Q${bend} ${at(turns.get(replica.id), NODES)}` }));
    }
    svg.append(make("circle", { class: "spot", cx: x, cy: y, r: 8 }));
  }
  const radius = Math.min(27, 420 / Math.max(nodes.length, 1));
  for (const { node, turn } of places) svg.append(drawNode(node, at(turn, NODES), radius, ranks.get(node.id)));

  function drawNode(node, [x, y], radius, rank) {
    const state = stateOf(node);
    const group = make("g", {
      class: `node ${state}${node.id === chosen ? " chosen" : ""}`, tabindex: 0, role: "button", "data-node": node.id,
      "aria-pressed": String(node.id === chosen), "aria-label": `${nameOf(node)}, ${state}`,
      onclick: () => choose(node.id),
      onkeydown: (event) => {
        if (event.key !== "Enter" && event.key !== " ") return;
        event.preventDefault();
        choose(node.id);
      },
    });
    // Long names have no room in the circle. Those of many nodes have none below it either.
    const name = radius > 20 ? nameOf(node) : "", isShort = name.length <= SHORT;
    const below = [isShort ? "" : name, state === "up" ? "" : state].filter((text) => text);
    group.append(
      make("circle", { cx: x, cy: y, r: radius }),
      make("text", { x, y }, isShort ? name : ""),
      ...below.map((text, line) => make("text", { x, y: Number(y) + radius + 11 + 14 * line, class: "quiet below" }, text)),
    );
    if (rank) {
      const [bx, by] = [Number(x) + radius * 0.75, Number(y) - radius * 0.75];
      group.append(make("circle", { class: "badge", cx: bx, cy: by, r: 10 }), make("text", { class: "badge-text", x: bx, y: by }, String(rank)));
    }
    return group;
  }

  const focused = document.activeElement?.dataset?.node;
  place.replaceChildren(svg);
  if (focused) [...svg.querySelectorAll(".node")].find((node) => node.dataset.node === focused)?.focus();
}

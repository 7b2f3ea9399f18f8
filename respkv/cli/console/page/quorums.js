// N, R and W: what each choice promises and costs, and the questions before a change.

import { confirmed, count, find, make, milliseconds, percent, setText } from "./dom.js";

const COPIES_OFFERED_MAX = 7;

let data = null, change = null;

// `changeSettings` gets directives and their values.
export function buildQuorums(changeSettings) {
  change = changeSettings;
}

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

const promiseOf = ({ n, r, w, sloppy }) =>
  (r + w <= n ? "R + W is not more than N: a read can return a stale value, most often after a replica was down."
    : sloppy === "yes" ? "A read sees the last acknowledged write, unless fallback nodes stand in for replicas that are down."
      : "A read always sees the last acknowledged write.")
  + (sloppy === "yes" ? "" : ` Reads need ${r} live replicas of a key, and writes ${w}.`);

// Says if commands can be refused with these quorums, because of the nodes that are down.
function riskOf({ n, r, w, sloppy }) {
  const members = data.status.nodes.filter((node) => node.standing === "member");
  const isShort = (region) => {
    const inside = members.filter((node) => node.region === region), down = inside.filter((node) => node.state === "down").length;
    return down > 0 && Math.max(r, w) > (sloppy === "yes" ? inside.length : n) - down;
  };
  return members.some((node) => isShort(node.region)) ? "With the nodes that are down, commands can be refused." : "";
}

async function changeCopies(n) {
  const isConfirmed = await confirmed({
    question: `Change N from ${data.status.cluster.n} to ${n} for the whole cluster?`,
    effect: "Data moves in the background, which can take a while.",
    warning: n < data.status.cluster.n ? "The other replicas are deleted." : "",
    answer: "Change N",
  });
  if (isConfirmed) await change({ "replication-factor": String(n) });
  showQuorums(data);
}

async function changeSloppy(sloppy) {
  const wanted = { ...data.status.cluster, sloppy };
  const question = sloppy === "yes" ? "Make the quorums of the whole cluster sloppy?" : "Make the quorums of the whole cluster strict?";
  if (await confirmed({ question, effect: promiseOf(wanted), warning: riskOf(wanted), answer: "Change" })) await change({ "sloppy-quorum": sloppy });
  showQuorums(data);
}

async function changeQuorums(r, w) {
  const { cluster } = data.status, wanted = { ...cluster, r, w };
  if (r === cluster.r && w === cluster.w) return;
  const isConfirmed = await confirmed({
    question: `Change R=${cluster.r} W=${cluster.w} to R=${r} W=${w} for the whole cluster?`,
    effect: `${promiseOf(wanted)} This applies at once to all clients and databases without quorums of their own.`,
    warning: riskOf(wanted),
    answer: "Change R and W",
  });
  if (isConfirmed) await change({ "read-quorum": String(r), "write-quorum": String(w) });
}

export function showQuorums(latest) {
  data = latest;
  const { n, r, w, sloppy } = data.status.cluster;
  const members = data.status.nodes.filter((node) => node.standing === "member" && node.region === data.status.cluster.region).length;
  const copies = Array.from({ length: Math.max(n, Math.min(members, COPIES_OFFERED_MAX)) }, (_, index) => index + 1);
  showSwitches("n", copies.map((value) => [value, String(value)]), n, changeCopies);
  showSwitches("sloppy", [["yes", "Sloppy (use fallbacks)"], ["no", "Strict"]], sloppy, changeSloppy);
  showCosts(n, r, w);
  const reach = data.status.regions.length ? " N, R and W count inside each region. Writes of other regions arrive after the lag." : "";
  setText(find("promise"), promiseOf(data.status.cluster) + reach);
  setText(find("grid-note"), "A read waits for R replicas, a write for W. Choose a cell to change both. "
    + (data.costs.length ? "The small figures are the typical latencies of a read / a write." : "Send test traffic to learn what each choice costs."));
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
          onclick: () => changeQuorums(column, row),
        }, make("span"), make("small"))))))),
    );
  }
  for (const button of table.querySelectorAll("button")) {
    const [column, row] = [Number(button.dataset.r), Number(button.dataset.w)];
    const cost = data.costs.find((each) => each.r === column && each.w === row);
    button.setAttribute("aria-pressed", String(column === r && row === w));
    const [first, second] = button.children;
    first.className = column + row > n ? "" : "stale";
    setText(first, column + row > n ? "current" : cost?.stale_ratio ? `${percent(cost.stale_ratio)} stale` : "can be stale");
    setText(second, cost ? `${cost.read_ms[0].toFixed(1)} / ${cost.write_ms[0].toFixed(1)} ms` : "");
    button.setAttribute("aria-label", `R=${column} W=${row}: ${first.textContent} ${second.textContent}`);
  }
}

function showMeasured(r, w) {
  const cost = data.costs.find((each) => each.r === r && each.w === w), { measured, traffic } = data;
  setText(find("chosen"), `With R=${r} and W=${w}`);
  const pair = (low, high) => low == null ? "–" : `${milliseconds(low).replace(" ms", "")}, ${milliseconds(high)}`;
  const lines = [
    ["Stale reads after a write", cost && percent(cost.stale_ratio), traffic.reads ? `${percent(traffic.stale / traffic.reads)} of ${count(traffic.reads)}` : "–"],
    ["99.9 % current after", cost && milliseconds(cost.fresh_after_ms), ""],
    ["Read: median, p99", cost && pair(...cost.read_ms), pair(measured.reads_p50_ms, measured.reads_p99_ms)],
    ["Write: median, p99", cost && pair(...cost.write_ms), pair(measured.writes_p50_ms, measured.writes_p99_ms)],
  ];
  find("measured").tBodies[0].replaceChildren(...lines.map(([label, predicted, seen]) => make("tr", {},
    make("td", {}, label), make("td", { class: "number" }, predicted ?? "–"), make("td", { class: "number" }, seen))));
  find("traffic").checked = traffic.is_on;
}

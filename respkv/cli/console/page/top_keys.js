// The hot and the large keys. The cluster is asked only when a button is pressed, because counting has a cost.

import { ask } from "./api.js";
import { bytes, clock, count, find, make, percent, setText } from "./dom.js";
import { nameOf, nodeOf } from "./nodes.js";

const number = (text, tag = "td") => make(tag, { class: "number" }, text);

function table(title, figures, keys, figuresOf) {
  if (!keys.length) return null;
  const head = make("tr", {}, make("th", {}, title), ...["Database", ...figures].map((each) => number(each, "th")), make("th", {}, "Nodes, leader first"));
  return make("table", {}, make("thead", {}, head), make("tbody", {}, ...keys.map((each) => make("tr", {},
    make("td", { class: "name key", title: each.key }, (each.key || '""') + (each.is_cut ? " …" : "")),
    ...[String(each.database), ...figuresOf(each)].map((text) => number(text)),
    make("td", {}, each.nodes.map((id) => nameOf(nodeOf(id))).join(" "))))));
}

function hot({ keys, seconds, total_per_s }) {
  const figuresOf = (each) => [count(each.reads_per_s), count(each.writes_per_s), percent((each.reads_per_s + each.writes_per_s) / total_per_s)];
  return {
    tables: [table("Hottest", ["Reads/s", "Writes/s", "Share"], keys, figuresOf)],
    notes: [keys.length ? `${count(total_per_s)} reads and writes per second, counted for ${seconds} s.` : `No key that you may see was used in ${seconds} s.`],
  };
}

function large({ by_bytes, by_elements, unlisted_bytes_max, unlisted_elements_max }) {
  const figures = ["Type", "Size", "Elements"], figuresOf = (each) => [each.type, bytes(each.bytes), count(each.elements)];
  return {
    tables: [table("Most bytes", figures, by_bytes, figuresOf), table("Most elements", figures, by_elements, figuresOf)],
    notes: [
      !by_bytes.length && "No key that you may see was found.",
      unlisted_bytes_max && `Keys of up to ${bytes(unlisted_bytes_max)} may be missing.`,
      unlisted_elements_max && `Keys with up to ${unlisted_elements_max} elements may be missing.`,
    ],
  };
}

async function show(path, describe) {
  const buttons = [...find("top-form").querySelectorAll("button")];
  buttons.forEach((button) => button.disabled = true);
  setText(find("top-note"), "Asking all nodes …");
  try {
    const report = await ask(`${path}?node=${encodeURIComponent(find("top-node").value)}`), { tables, notes } = describe(report);
    const gaps = report.gaps.map(({ node, reason }) =>
      `${report.is_partial ? "The answer is partial. Node" : "Other replicas have answered for node"} ${nameOf(nodeOf(node))}: ${reason}.`);
    find("top-tables").replaceChildren(...tables.filter(Boolean));
    setText(find("top-note"), [`At ${clock(Date.now() / 1000)}.`, ...notes.filter(Boolean), ...gaps].join(" "));
  } catch (error) {
    find("top-tables").replaceChildren();
    setText(find("top-note"), error.message);
  }
  buttons.forEach((button) => button.disabled = false);
}

// Offers the present nodes, and keeps the choice.
export function showTopKeys(nodes) {
  const select = find("top-node"), ids = nodes.map((node) => node.id), before = select.value;
  if (select.dataset.ids === ids.join()) return;
  select.dataset.ids = ids.join();
  select.replaceChildren(make("option", { value: "" }, "All nodes"), ...nodes.map((node) => make("option", { value: node.id }, nameOf(node))));
  select.value = ids.includes(before) ? before : "";
}

find("top-hot").addEventListener("click", () => show("hot", hot));
find("top-large").addEventListener("click", () => show("large", large));

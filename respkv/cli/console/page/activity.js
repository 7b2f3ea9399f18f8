// The lists of events, errors and slow commands.

import { pointAt } from "./charts.js";
import { clock, count, find, make, milliseconds, setText, showList } from "./dom.js";
import { nameOf, nodeOf } from "./nodes.js";

const DAY_S = 86400;

// A slow log keeps its entries for any time.
const when = (time) => Date.now() / 1000 - time < DAY_S / 2 ? clock(time) : `${new Date(time * 1000).toLocaleDateString("sv")} ${clock(time)}`;

export function showEvents(events) {
  find("no-events").hidden = events.length > 0;
  find("events").hidden = !events.length;
  showList(find("events"), events.map((each) => ({ ...each, at: when(each.time) })).reverse(), ({ time, at, kind, text }) =>
    make("li", { class: kind, onpointerenter: () => pointAt(time), onpointerleave: () => pointAt(null) }, make("time", {}, at), make("span", {}, text)));
}

export function showErrors(errors) {
  find("errors-card").hidden = !errors.length;
  showList(find("errors").tBodies[0], errors, (each) => make("tr", {},
    make("td", { class: "name" }, each.code), make("td", { class: "number" }, count(each.count)), make("td", { class: "number" }, clock(each.last_time))));
}

export function showSlowCommands(entries, refusal) {
  find("slow").hidden = !entries.length;
  setText(find("slow-note"), refusal ? `The console may not read the SLOWLOG: ${refusal}`
    : entries.length ? "The slowest of each node and second, from SLOWLOG. The times include waiting for other nodes."
      : "No command has taken longer than slowlog-log-slower-than.");
  showList(find("slow").tBodies[0], entries.map((each) => ({ ...each, at: when(each.time) })), ({ at, node, duration_ms, command, client }) => make("tr", {},
    make("td", {}, at), make("td", { class: "name" }, nameOf(nodeOf(node))), make("td", { class: "number" }, milliseconds(duration_ms)),
    make("td", { class: "name", title: command }, command), make("td", { class: "extra" }, client || "–")));
}

// Small charts of the last minutes. All of them show the values of the time under the pointer.

import { bytes, count, lag, make, milliseconds, setText } from "./dom.js";

const WIDTH = 300, HEIGHT = 84, SPAN_MIN_S = 60;
const CHARTS = [
  ["Requests per second", count, { reads: "reads", writes: "writes" }],
  ["Reads wait for R replicas", milliseconds, { reads_p50_ms: "p50", reads_p99_ms: "p99" }],
  ["Writes wait for W replicas", milliseconds, { writes_p50_ms: "p50", writes_p99_ms: "p99" }],
  ["Errors per second", count, { refused: "no quorum", timeouts: "timeouts" }],
  ["Lag between regions", lag, { lag_ms: "longest" }],
  ["Hints that wait for nodes", count, { hints: "hints" }],
  ["Copies repaired per second", count, { read_repairs: "by reads", keys_repaired: "by comparing" }],
  ["Concurrent changes", count, { siblings: "keys with siblings", merges: "merges per second" }],
  ["Memory of all nodes", bytes, { memory_bytes: "memory" }],
  ["Disk of all nodes", bytes, { disk_bytes: "log and tables" }],
];

let series = { time: [] };
let pointed = null;
let charts = [];

export function buildCharts(place) {
  charts = CHARTS.map(([title, format, names]) => {
    const values = {}, paths = {};
    const legend = make("ul");
    const svg = make("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" });
    svg.append(make("line", { x1: 0, x2: WIDTH, y1: 0, y2: 0 }), make("line", { x1: 0, x2: WIDTH, y1: HEIGHT, y2: HEIGHT }));
    Object.entries(names).forEach(([name, label], index) => {
      values[name] = make("b");
      legend.append(make("li", { class: `ink${index}` }, `${label} `, values[name]));
      svg.append(paths[name] = make("path", { class: `ink${index}` }));
    });
    const pointer = make("line", { class: "pointer", y1: 0, y2: HEIGHT, visibility: "hidden" });
    svg.append(pointer);
    const top = make("span"), since = make("span");
    svg.addEventListener("pointermove", (event) => {
      const box = svg.getBoundingClientRect();
      point((event.clientX - box.left) / box.width);
    });
    svg.addEventListener("pointerleave", () => point(null));
    const card = make("div", { class: "card chart", hidden: "lag_ms" in names }, make("h2", {}, title), legend, svg, make("footer", {}, since, top));
    place.append(card);
    return { card, format, values, paths, pointer, top, since };
  });
}

export function drawCharts(found) {
  series = found;
  const times = series.time ?? [];
  if (!times.length) return;
  const [start, end] = range();
  const x = (time) => ((time - start) / (end - start) * WIDTH).toFixed(1);
  for (const { card, format, paths, top, since } of charts) {
    card.hidden = "lag_ms" in paths && series.lag_ms.every((value) => value == null);
    const highest = Math.max(0, ...Object.keys(paths).flatMap((name) => series[name].filter((value) => value != null)));
    for (const [name, path] of Object.entries(paths)) {
      let command = "M";
      path.setAttribute("d", series[name].map((value, index) => {
        if (value == null) return (command = "M", "");
        const step = `${command}${x(times[index])} ${(HEIGHT - value / (highest || 1) * (HEIGHT - 2) - 1).toFixed(1)}`;
        command = "L";
        return step;
      }).join(""));
    }
    setText(top, highest ? `highest ${format(highest)}` : "");
    setText(since, end - start < 90 ? "last minute" : `last ${Math.round((end - start) / 60)} minutes`);
  }
  showValues();
}

function range() {
  const times = series.time, end = times[times.length - 1];
  return [Math.min(times[0], end - SPAN_MIN_S), end];
}

function point(ratio) {
  pointed = ratio;
  showValues();
}

function showValues() {
  const times = series.time ?? [];
  if (!times.length) return;
  const [start, end] = range();
  const wanted = pointed === null ? end : start + pointed * (end - start);
  const after = times.findIndex((time) => time >= wanted);
  const index = after < 0 ? times.length - 1 : after;
  for (const { format, values, pointer } of charts) {
    for (const [name, value] of Object.entries(values)) setText(value, format(series[name][index]));
    pointer.setAttribute("visibility", pointed === null ? "hidden" : "visible");
    for (const end of ["x1", "x2"]) pointer.setAttribute(end, (pointed ?? 0) * WIDTH);
  }
}

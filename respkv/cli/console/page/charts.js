// Charts of the last minutes, with a mark for each event. All of them show the values of the time under the pointer.

import { bytes, clock, count, lag, make, milliseconds, setText } from "./dom.js";

// In pixels: the room for the value axis, and where the curves end.
const LEFT = 48, TOP = 12, BOTTOM = 98, NEAR = 6, LABEL_WIDTH = 64;
const SPAN_MIN_S = 60, TIME_STEPS_S = [15, 30, 60, 120, 180, 300, 600, 1800, 3600], TIP_EVENTS_MAX = 6;
const CHARTS = [
  ["Requests per second", count, { reads: "reads", writes: "writes" }],
  ["Errors per second", count, { errors: "all", refused: "no quorum", timeouts: "timeouts" }],
  ["Replication lag", lag, { lag_ms: "longest" }],
  ["Clients of all nodes", count, { clients: "connected", blocked_clients: "blocked", queued_clients: "queued" }],
  ["Read quorum latency", milliseconds, { reads_p50_ms: "p50", reads_p99_ms: "p99" }],
  ["Write quorum latency", milliseconds, { writes_p50_ms: "p50", writes_p99_ms: "p99" }],
  ["Pending hints", count, { hints: "hints" }],
  ["Memory of all nodes", bytes, { memory_bytes: "memory" }],
  ["Data on all disks", bytes, { disk_bytes: "log and RocksDB" }],
  ["Free disk", bytes, { free_disk_bytes: "on the node with the least" }],
  ["Repairs per second", count, { read_repairs: "read repair", keys_repaired: "anti-entropy" }],
  ["Write conflicts", count, { siblings: "keys with siblings" }],
];

let series = { time: [] }, events = [], charts = [];
// The time under the pointer is kept as a chart and a place in it, because the curves move on.
let pointed = null;

export function buildCharts(place) {
  charts = CHARTS.map(([title, format, names]) => {
    const values = Object.fromEntries(Object.keys(names).map((name) => [name, make("b")]));
    const legend = make("ul", {}, ...Object.entries(names).map(([name, label], index) => make("li", { class: `ink${index}` }, `${label} `, values[name])));
    const plot = make("g"), pointer = make("line", { class: "pointer", y1: TOP, y2: BOTTOM, visibility: "hidden" });
    const svg = make("svg", { "aria-hidden": "true" }, plot, pointer), tip = make("p", { class: "tip", hidden: true });
    const card = make("div", { class: "card chart", hidden: "lag_ms" in names }, make("h2", {}, title), legend, svg, tip);
    const chart = { card, format, values, svg, plot, pointer, tip };
    svg.addEventListener("pointermove", (event) => point({ chart, x: event.clientX - svg.getBoundingClientRect().left }));
    svg.addEventListener("pointerleave", () => point(null));
    place.append(card);
    return chart;
  });
  addEventListener("resize", () => drawCharts(series, events));
}

export const pointAt = (time) => point(time === null ? null : { time });

function point(where) {
  pointed = where;
  showValues();
}

// Converts between times and pixels.
function scaleOf({ svg }) {
  const times = series.time, end = Math.max(times.at(-1), events.at(-1)?.time ?? 0), start = Math.min(times[0], end - SPAN_MIN_S);
  const width = Math.max(svg.getBoundingClientRect().width - LEFT - 4, 1), perSecond = width / (end - start);
  return { start, end, perSecond, x: (time) => LEFT + (time - start) * perSecond, time: (x) => start + (x - LEFT) / perSecond };
}

// Returns a round number that is at least `highest`, and whose half is round, too.
function topOf(highest, format) {
  const unit = format === bytes ? 1024 ** Math.floor(Math.log2(Math.max(highest, 1)) / 10) : 1;
  const wanted = Math.max(highest / unit, 2), power = 10 ** Math.floor(Math.log10(wanted));
  const top = [1, 2, 4, 6, 8, 10].map((each) => each * power).find((each) => each >= wanted);
  return unit * (format === bytes && top >= 1000 ? 1024 : top);
}

function drawAxes({ start, end, perSecond, x }, y, top, format) {
  const values = [0, top / 2, top].flatMap((value) => [
    make("line", { x1: LEFT, x2: x(end), y1: y(value), y2: y(value) }),
    make("text", { x: LEFT - 5, y: y(value) }, value ? format(value).replace(".0", "") : "0"),
  ]);
  const step = TIME_STEPS_S.find((each) => each * perSecond >= LABEL_WIDTH) ?? end - start, times = [];
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) {
    times.push(make("line", { x1: x(time), x2: x(time), y1: BOTTOM, y2: BOTTOM + 4 }));
    if (x(end) - x(time) > 12) times.push(make("text", { x: x(time), y: BOTTOM + 11 }, clock(time).slice(0, step < 60 ? 8 : 5)));
  }
  return [make("g", { class: "value-axis" }, ...values), make("g", { class: "time-axis" }, ...times)];
}

function curveOf(values, x, y) {
  return values.map((value, index) => {
    if (value == null) return "";
    const place = `${x(series.time[index]).toFixed(1)} ${y(value).toFixed(1)}`;
    // A single value between gaps is a dot.
    return values[index - 1] == null ? `M${place}h0` : `L${place}`;
  }).join("");
}

export function drawCharts(latestSeries, latestEvents) {
  [series, events] = [latestSeries, latestEvents];
  if (!series.time?.length) return;
  for (const { card, values } of charts) card.hidden = "lag_ms" in values && series.lag_ms.every((value) => value == null);
  for (const chart of charts) {
    const names = Object.keys(chart.values), scale = scaleOf(chart), { x } = scale;
    const top = topOf(Math.max(0, ...names.flatMap((name) => series[name])), chart.format);
    const y = (value) => BOTTOM - value / top * (BOTTOM - TOP);
    const marks = events.filter(({ time }) => time >= scale.start).map(({ time, kind }) => make("g", { class: `mark ${kind}` },
      make("line", { x1: x(time), x2: x(time), y1: TOP, y2: BOTTOM }), make("path", { d: `M${x(time)} ${TOP}l-4 -7h8z` })));
    // The first curve lies on top.
    const curves = names.map((name, index) => make("path", { class: `curve ink${index}`, d: curveOf(series[name], x, y) })).reverse();
    chart.plot.replaceChildren(...drawAxes(scale, y, top, chart.format), ...marks, ...curves);
  }
  showValues();
}

function showValues() {
  if (!series.time?.length) return;
  const wanted = pointed === null ? Infinity : pointed.time ?? scaleOf(pointed.chart).time(pointed.x);
  const after = series.time.findIndex((time) => time >= wanted), index = after < 0 ? series.time.length - 1 : after;
  for (const chart of charts) {
    const { start, end, perSecond, x } = scaleOf(chart), isInside = start <= wanted && wanted <= end;
    for (const [name, value] of Object.entries(chart.values)) setText(value, chart.format(series[name][isInside ? index : series.time.length - 1]));
    chart.pointer.setAttribute("visibility", isInside ? "visible" : "hidden");
    chart.tip.hidden = !isInside || pointed.chart !== chart;
    if (!isInside) continue;
    for (const side of ["x1", "x2"]) chart.pointer.setAttribute(side, x(wanted));
    const near = events.filter(({ time }) => Math.abs(time - wanted) * perSecond <= NEAR).slice(-TIP_EVENTS_MAX);
    setText(chart.tip, near.map(({ time, text }) => `${clock(time)} ${text}`).join("\n") || clock(wanted));
  }
}

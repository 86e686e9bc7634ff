// The graphs of the last hour, drawn by uPlot.
import { byID, clockTime, inLocalTime, showText } from "./dom.js";

/**
 * @typedef {object} Point mirrors the type in dashboard.go
 * @property {number} time
 * @property {Record<string, number>} [requests]
 * @property {Record<string, number>} [errors]
 * @property {Record<string, number>} [classes]
 * @property {Record<string, number>} [packets]
 * @property {number[]} [latency]
 * @property {number} [hit_ratio]
 * @property {string} [change]
 */
/** @typedef {any} Plot an instance of uPlot, whose bundle has no types */

const span = 3600e3; // milliseconds that the graphs show
const gap = 12e3; // no line joins points this many milliseconds apart, because the supervisor was not running
const classes = ["2xx", "3xx", "4xx", "5xx"];
const height = 140;

// Asking for the widths after each update would make the browser lay out all tables a second time.
const widths = new ResizeObserver((entries) => {
  for (const { target, contentRect } of entries) {
    const u = Object.values(charts).find((c) => c.place === target)?.u, width = Math.max(200, Math.floor(contentRect.width));
    if (u && u.width !== width) u.setSize({ width, height });
  }
});

/** @type {Point[]} */
export let points = [];
/** @type {Record<string, {u: Plot, names: string[], place: HTMLElement}>} */
export const charts = {};
/** @type {string[] | undefined} */
let listeners;

/** @returns {number} */
export function lastPointTime() { return points.at(-1)?.time ?? 0; }

/**
 * Replaces the points from the first new one on, because lbd repeats those that have changed.
 * @param {Point[]} more not empty
 */
export function addPoints(more) {
  points = points.filter((p) => p.time < more[0].time && p.time > more[more.length - 1].time - span).concat(more);
  if (listeners) plotAll(listeners);
}

/**
 * @param {string[]} names of the listeners
 * @param {boolean} hasCache
 */
export function showCharts(names, hasCache) {
  const isFirst = !listeners;
  listeners = names;
  showFigure("hits", hasCache);
  if (isFirst) plotAll(names);
}

/**
 * @param {string} id
 * @param {boolean} isShown
 */
function showFigure(id, isShown) { /** @type {HTMLElement} */ (byID("chart-" + id).parentElement).hidden = !isShown; }

/** @param {string[]} names of the listeners */
function plotAll(names) {
  plotRates("requests", names);
  plot("classes", classes, (p) => classes.map((name) => p.classes?.[name] || 0));
  plotRates("errors", names);
  plotRates("packets", []);
  plot("latency", ["p50", "p90", "p99"], (p) => [0, 1, 2].map((i) => (p.latency ? p.latency[i] * 1000 : null)));
  plot("hits", ["hit ratio"], (p) => [p.hit_ratio === undefined ? null : p.hit_ratio * 100]);
  const last = points.filter((p) => p.change).at(-1);
  byID("changes").hidden = !last;
  showText(byID("changes"), last ? `Dashed lines mark changes; point at one for its name. The last was ${last.change}.` : "");
}

/**
 * Of more than five names, it draws the four busiest and the sum of the others.
 * @param {"requests" | "errors" | "packets"} kind
 * @param {string[]} known names that get a line without a rate
 */
function plotRates(kind, known) {
  const sums = Object.assign(Object.create(null), Object.fromEntries(known.map((name) => [name, 0])));
  for (const p of points) for (const [name, rate] of Object.entries(p[kind] || {})) sums[name] = (sums[name] || 0) + rate;
  let names = Object.keys(sums);
  if (names.length > 5) {
    const busiest = names.filter((n) => n !== "(other)").sort((a, b) => sums[b] - sums[a]).slice(0, 4);
    names = [...names.filter((n) => busiest.includes(n)), "(other)"];
  }
  showFigure(kind, names.length > 0);
  plot(kind, names, (p) => {
    const row = names.map(() => 0);
    for (const [name, rate] of Object.entries(p[kind] || {})) row[names.includes(name) ? names.indexOf(name) : names.length - 1] += rate;
    return row;
  });
}

/**
 * Draws a line for each name.
 * @param {string} id
 * @param {string[]} names
 * @param {(p: Point) => (number | null)[]} values
 */
function plot(id, names, values) {
  if (charts[id]?.names.join() !== names.join()) {
    charts[id]?.u.destroy();
    create(id, names);
  }
  /** @type {(number | null)[][]} */
  const data = [[], ...names.map(() => [])];
  /** @type {(time: number, row: (number | null)[]) => void} */
  const add = (time, row) => [time / 1000, ...row].forEach((v, i) => data[i].push(v));
  points.forEach((p, i) => {
    if (i > 0 && p.time - points[i - 1].time > gap) add(p.time - gap / 2, names.map(() => null));
    add(p.time, values(p));
  });
  charts[id].u.setData(data);
}

/**
 * @param {string} id
 * @param {string[]} names
 */
function create(id, names) {
  const place = byID("chart-" + id);
  const palette = id === "classes" ? ["--c2", "--c1", "--c3", "--c5"] : ["--c1", "--c2", "--c3", "--c4", "--c5"]; // the last one is red
  const lines = names.map((label, i) => ({
    label, stroke: () => colour(palette[i % palette.length]), width: 2,
    points: { show: false, filter: lonePoints, size: 5, fill: () => colour(palette[i % palette.length]) },
    value: (/** @type {Plot} */ _, /** @type {number | null} */ v) => amount(v),
  }));
  const axis = { stroke: () => colour("--soft"), grid: { stroke: () => colour("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui" };
  /** @type {(format: (value: number) => string) => (u: Plot, values: number[]) => string[]} */
  const labels = (format) => (_, values) => values.map(format);
  /** @type {(u: Plot, low: number, high: number) => number[]} */
  const range = (_, __, high) => [0, id === "hits" ? 100 : Math.max(1, (high || 0) * 1.15)];
  const u = new (Reflect.get(window, "uPlot"))({
    width: Math.max(200, place.clientWidth), height, series: [{ label: "time" }, ...lines], cursor: { drag: { x: false, y: false } },
    scales: { y: { range } },
    hooks: { draw: [showNewest, drawChanges], setCursor: [showNewest, nameChange] },
    legend: { markers: { width: 1 } }, fmtDate: () => clockTime,
    axes: [{ ...axis, space: 80, size: 28, values: labels((t) => clockTime(new Date(t * 1000))) }, { ...axis, size: 48, values: labels(amount) }],
  }, [[], ...names.map(() => [])], place);
  charts[id] = { u, names, place };
  widths.observe(place);
}

/**
 * Returns the indexes of a series' values that have no neighbour, and so are on no line.
 * @param {Plot} u
 * @param {number} series
 */
function lonePoints(u, series) {
  /** @type {(number | null)[]} */
  const values = u.data[series];
  const has = (/** @type {number} */ i) => typeof values[i] === "number";
  return values.flatMap((_, i) => (has(i) && !has(i - 1) && !has(i + 1) ? [i] : []));
}

/** @param {number | null | undefined} n */
function amount(n) {
  if (n === null || n === undefined) return "-";
  if (n >= 1e6) return (n / 1e6).toFixed(1) + " M";
  if (n >= 1e4) return (n / 1e3).toFixed(1) + " k";
  return n >= 100 || Number.isInteger(n) ? String(Math.round(n)) : n.toFixed(1);
}

/** @param {string} name of a property in the style sheet */
function colour(name) { return getComputedStyle(document.documentElement).getPropertyValue(name).trim(); }

/**
 * Puts the newest values into the legend, unless the pointer selects others.
 * @param {Plot} u
 */
function showNewest(u) {
  queueMicrotask(() => { if (!(u.cursor.left >= 0) && u.data[0].length) u.setLegend({ idx: u.data[0].length - 1 }); });
}

/**
 * Marks each change with a dashed line.
 * @param {Plot} u
 */
function drawChanges(u) {
  const { ctx, bbox } = u;
  ctx.save();
  ctx.strokeStyle = colour("--ink");
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  ctx.beginPath();
  for (const p of points.filter((p) => p.change)) {
    const x = Math.round(u.valToPos(p.time / 1000, "x", true)) + 0.5;
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}

/**
 * Gives a graph the change under the pointer as its tooltip.
 * @param {Plot} u
 */
function nameChange(u) {
  const near = points.filter((p) => p.change && Math.abs(u.valToPos(p.time / 1000, "x") - u.cursor.left) < 6);
  u.over.title = inLocalTime(near.map((p) => p.change).join("\n"));
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { for (const c of Object.values(charts)) c.u.redraw(); });

// The dashboard. It listens to one stream, turns counters into rates, and shows
// texts as texts: nothing here parses HTML, so a hostile name stays a name.
"use strict";

const $ = (id) => document.getElementById(id);
const span = 3600e3; // milliseconds that the graphs show
const gap = 12e3; // no line joins points this many milliseconds apart, because the supervisor was not running
const rateWindow = 5e3; // milliseconds over which current rates are computed
const classes = ["2xx", "3xx", "4xx", "5xx"];
const chartHeight = 140;
let points = []; // the graphs' data, sent by the node
let recent = []; // counters of the last seconds, oldest first
let shown = null; // the status of the last look

// ---- texts and numbers

function element(tag, text, className) {
  const e = document.createElement(tag);
  if (text !== undefined && text !== "") e.textContent = text;
  if (className) e.className = className;
  return e;
}

function amount(n) {
  if (!isFinite(n)) return "-";
  if (n >= 1e6) return (n / 1e6).toFixed(1) + " M";
  if (n >= 1e4) return (n / 1e3).toFixed(1) + " k";
  return n >= 100 || Number.isInteger(n) ? String(Math.round(n)) : n.toFixed(1);
}

function percent(part, all) { return all > 0 ? Math.round(100 * part / all) + " %" : "-"; }

function bytes(n) {
  if (!isFinite(n)) return "-";
  for (const [unit, size] of [["GB", 1e9], ["MB", 1e6], ["kB", 1e3]]) if (n >= size) return (n / size).toFixed(1) + " " + unit;
  return Math.round(n) + " B";
}

function duration(seconds) {
  if (seconds === null || seconds === undefined || !isFinite(seconds)) return "-";
  if (seconds < 0.001) return Math.round(seconds * 1e6) + " µs";
  if (seconds < 1) return (seconds * 1e3).toFixed(seconds < 0.1 ? 1 : 0) + " ms";
  return seconds.toFixed(2) + " s";
}

function ago(time, now) {
  const t = Date.parse(time);
  return !t || t < 0 ? "-" : timeSpan(now - t);
}

function timeSpan(milliseconds) {
  const s = Math.max(0, Math.round(milliseconds / 1000));
  if (s < 120) return s + " s";
  if (s < 7200) return Math.round(s / 60) + " min";
  if (s < 172800) return Math.round(s / 3600) + " h";
  return Math.round(s / 86400) + " d";
}

// clockTime is the time of day, in 24 hours.
function clockTime(d) { return [d.getHours(), d.getMinutes(), d.getSeconds()].map((n) => String(n).padStart(2, "0")).join(":"); }

const good = ["up", "serving", "witness", "ready", "native", "in sync"];
const bad = ["down", "dead", "unresponsive", "ejected", "stuck", "withdrawn", "out of sync"];
function tone(state) {
  if (good.includes(state)) return "good";
  return bad.includes(state) ? "bad" : "warn";
}

// advice sets commands apart: what stands in backticks, else from lbctl to the end.
function advice(text) {
  const parts = text.includes("`") ? text.split("`") : [text.split(/\blbctl /)[0], text.slice(text.split(/\blbctl /)[0].length)];
  return parts.filter(Boolean).map((part) => (parts.indexOf(part) % 2 ? element("code", part) : part));
}

const tables = new Map(); // the last content of each table, so that a search need not wait for the next state
$("search").addEventListener("input", () => { for (const [id, content] of tables) table(id, ...content); });

function textOf(cell) { return String(Array.isArray(cell) ? cell[0] : cell); }

// matchesSearch reports whether a row contains every word in the search field.
function matchesSearch(row) {
  const text = row.map(textOf).join(" ").toLowerCase();
  return $("search").value.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

const units = { "µs": 1e-6, ms: 1e-3, min: 60, h: 3600, d: 86400, k: 1e3, M: 1e6, kB: 1e3, MB: 1e6, GB: 1e9 };
const collator = new Intl.Collator("en", { numeric: true });
const orders = new Map(); // by table: the column by which the user has sorted it, and 1 for ascending or -1 for descending

// valueOf returns the number in a cell such as "2.5 ms" or "3 of 4". A cell without a number is less than all others.
function valueOf(text) {
  const [number, unit] = text.split(" ");
  return isNaN(number) ? -Number.MAX_VALUE : number * (units[unit] || 1);
}

function sorted(rows, heads, order) {
  if (!order) return rows;
  const compare = heads[order.column][1] === "number" ? (a, b) => valueOf(a) - valueOf(b) : collator.compare;
  return rows.sort((a, b) => order.sign * compare(textOf(a[order.column]), textOf(b[order.column])));
}

// tableHead returns a row of buttons. The first click sorts numbers downwards and texts upwards, the second reverses that,
// and the third restores the table's own order.
function tableHead(id, heads) {
  const thead = element("thead"), tr = thead.insertRow();
  heads.forEach(([title, kind], column) => {
    const th = element("th", "", kind), button = element("button", title), first = kind === "number" ? -1 : 1;
    th.scope = "col";
    button.addEventListener("click", () => {
      const was = orders.get(id), sign = was?.column !== column ? first : was.sign === first ? -first : 0;
      orders.set(id, sign ? { column, sign } : null);
      for (const other of tr.children) other.ariaSort = other === th && sign ? (sign > 0 ? "ascending" : "descending") : null;
      table(id, ...tables.get(id));
    });
    th.append(button);
    tr.append(th);
  });
  return thead;
}

// failingIf marks a row whose object fails.
function failingIf(isFailing, row) { return Object.assign(row, { isFailing }); }

// table fills a table: heads are [title, kind], cells texts or [text, class]. The head stays, so that it keeps the focus.
function table(id, heads, all, empty) {
  tables.set(id, [heads, all, empty]);
  const rows = sorted(all.filter(matchesSearch), heads, orders.get(id));
  const t = $(id), body = element("tbody");
  t.className = "stack";
  if (!t.tHead) t.append(tableHead(id, heads), element("tbody"));
  for (const row of rows) {
    const tr = element("tr", "", row.isFailing ? "failing" : "");
    row.forEach((cell, i) => {
      const [text, className] = Array.isArray(cell) ? cell : [cell, ""];
      const td = element("td", String(text), [heads[i][1] || "", className].join(" ").trim());
      td.dataset.head = heads[i][0];
      if (String(text).includes("\n")) td.classList.add("lines");
      if (text === "-" || text === "") td.classList.add("nothing");
      tr.append(td);
    });
    body.append(tr);
  }
  if (rows.length === 0) {
    const tr = element("tr"), td = element("td", all.length ? "nothing matches the search" : empty || "none", "soft");
    td.colSpan = heads.length;
    tr.append(td);
    body.append(tr);
  }
  t.tBodies[0].replaceWith(body);
}

// ---- rates between two looks

// earlier returns the newest counters that are rateWindow older than now, else the oldest ones, and keeps now.
function earlier(now) {
  const age = (c) => Date.parse(now.traffic.time) - Date.parse(c.traffic.time);
  recent = recent.filter((c) => age(c) > 0 && String(c.traffic.summed) === String(now.traffic.summed)); // sums of other nodes give no rates
  while (recent.length > 1 && age(recent[1]) >= rateWindow) recent.shift();
  const then = recent[0];
  recent.push({ traffic: now.traffic, cache: now.cache });
  return then;
}

function seconds(now, then) { return Math.max(0.001, (Date.parse(now.traffic.time) - Date.parse(then.traffic.time)) / 1000); }

function rates(now, then, kind) {
  const old = new Map((then ? then.traffic[kind] || [] : []).map((f) => [f.name, f]));
  const time = then ? seconds(now, then) : 1;
  const out = new Map();
  for (const f of now.traffic[kind] || []) {
    const o = old.get(f.name);
    const per = (key) => (then ? Math.max(0, (f[key] || 0) - (o?.[key] || 0)) / time : NaN);
    const perClass = (name) => (then ? Math.max(0, (f.classes?.[name] || 0) - (o?.classes?.[name] || 0)) / time : NaN);
    out.set(f.name, {
      ...Object.fromEntries(classes.map((name) => [name, perClass(name)])),
      flow: f, requests: per("requests"), errors: per("errors"), bytesIn: per("bytes_in"), bytesOut: per("bytes_out"),
      cacheable: per("cacheable"), cached: per("cached"), buckets: then ? between(f.latency, o?.latency) : [],
    });
  }
  return out;
}

// between is the histogram of what came since: [[seconds, count], ...], in ascending order.
function between(now, then) {
  const old = new Map((then?.buckets || []).map((b) => [b.seconds, b.n]));
  return (now?.buckets || []).map((b) => [b.seconds, Math.max(0, b.n - (old.get(b.seconds) || 0))]);
}

function merged(lists) {
  const sum = new Map();
  for (const list of lists) for (const [seconds, n] of list) sum.set(seconds, (sum.get(seconds) || 0) + n);
  return [...sum.entries()].sort((a, b) => a[0] - b[0]);
}

function percentile(list, share) {
  let rank = share * list.reduce((sum, [, n]) => sum + n, 0);
  for (const [seconds, n] of list) {
    rank -= n;
    if (n > 0 && rank <= 0) return seconds;
  }
  return null;
}

// ---- graphs

const charts = {};

function colour(name) { return getComputedStyle(document.documentElement).getPropertyValue(name).trim(); }

// showNewest puts the newest values into the legend, unless the pointer selects others.
function showNewest(u) {
  queueMicrotask(() => { if (!(u.cursor.left >= 0) && u.data[0].length) u.setLegend({ idx: u.data[0].length - 1 }); });
}

// drawChanges marks each change with a dashed line.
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

// nameChange gives a graph the change under the pointer as its tooltip.
function nameChange(u) {
  u.over.title = points.filter((p) => p.change && Math.abs(u.valToPos(p.time / 1000, "x") - u.cursor.left) < 6).map((p) => p.change).join("\n");
}

function chart(id, names) {
  const place = $("chart-" + id);
  const palette = id === "classes" ? ["--c2", "--c1", "--c3", "--c5"] : ["--c1", "--c2", "--c3", "--c4", "--c5"]; // the last one is red: it is for trouble
  const series = [{ label: "time" }];
  names.forEach((label, i) => series.push({ label, stroke: () => colour(palette[i % palette.length]), width: 2, points: { show: false },
    value: (u, v) => (v === null || v === undefined ? "-" : amount(v)) }));
  const axis = { stroke: () => colour("--soft"), grid: { stroke: () => colour("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui" };
  const u = new uPlot({
    width: Math.max(200, place.clientWidth), height: chartHeight, series, cursor: { drag: { x: false, y: false } },
    scales: { y: { range: (u, low, high) => [0, id === "hits" ? 100 : Math.max(1, (high || 0) * 1.15)] } },
    hooks: { draw: [showNewest, drawChanges], setCursor: [showNewest, nameChange] },
    legend: { markers: { width: 1 } }, fmtDate: () => (d) => clockTime(d),
    axes: [{ ...axis, space: 80, size: 28, values: (u, list) => list.map((t) => clockTime(new Date(t * 1000))) }, { ...axis, size: 48, values: (u, list) => list.map(amount) }],
  }, [[], ...names.map(() => [])], place);
  charts[id] = { u, names, place };
}

// plot draws a line for each name. values returns those of a point.
function plot(id, names, values) {
  if (charts[id]?.names.join() !== names.join()) {
    charts[id]?.u.destroy();
    chart(id, names);
  }
  const data = [[], ...names.map(() => [])];
  const add = (time, row) => [time / 1000, ...row].forEach((v, i) => data[i].push(v));
  points.forEach((p, i) => {
    if (i > 0 && p.time - points[i - 1].time > gap) add(p.time - gap / 2, names.map(() => null));
    add(p.time, values(p));
  });
  charts[id].u.setData(data);
}

// plotRates draws the rates of a kind. Of more than five names, it draws the four busiest and the sum of the others.
function plotRates(kind, known) {
  const sums = new Map(known.map((name) => [name, 0]));
  for (const p of points) for (const [name, rate] of Object.entries(p[kind] || {})) sums.set(name, (sums.get(name) || 0) + rate);
  let names = [...sums.keys()];
  if (names.length > 5) {
    const busiest = names.filter((n) => n !== "(other)").sort((a, b) => sums.get(b) - sums.get(a)).slice(0, 4);
    names = [...names.filter((n) => busiest.includes(n)), "(other)"];
  }
  $("chart-" + kind).parentElement.hidden = names.length === 0;
  plot(kind, names, (p) => {
    const row = names.map(() => 0);
    for (const [name, rate] of Object.entries(p[kind] || {})) row[names.includes(name) ? names.indexOf(name) : names.length - 1] += rate;
    return row;
  });
}

function plotAll() {
  const listeners = shown.listeners.map((l) => l.name);
  plotRates("requests", listeners);
  plot("classes", classes, (p) => classes.map((name) => p.classes?.[name] || 0));
  plotRates("errors", listeners);
  plotRates("packets", []);
  plot("latency", ["p50", "p90", "p99"], (p) => [0, 1, 2].map((i) => (p.latency ? p.latency[i] * 1000 : null)));
  plot("hits", ["hit ratio"], (p) => [p.hit_ratio === undefined ? null : p.hit_ratio * 100]);
  const last = points.findLast((p) => p.change);
  $("changes").hidden = !last;
  $("changes").textContent = last ? `Dashed lines mark changes; point at one for its name. The last was ${last.change}.` : "";
  redraw();
}

// addPoints replaces the points from the first new one on, because a stream that is opened again repeats them.
function addPoints(more) {
  if (more.length === 0) return;
  points = points.filter((p) => p.time < more[0].time && p.time > more.at(-1).time - span).concat(more);
  if (shown) plotAll();
}

function redraw() { for (const c of Object.values(charts)) c.u.setSize({ width: Math.max(200, c.place.clientWidth), height: chartHeight }); }
addEventListener("resize", redraw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { for (const c of Object.values(charts)) c.u.redraw(); });

// ---- the five questions

function show(now) {
  const s = now.status, clock = Date.parse(now.traffic.time), before = earlier(now), first = !shown;
  shown = s;
  const flows = rates(now, before, "listeners"), servers = rates(now, before, "backends");
  document.title = s.node + " · Cirque";
  $("node").textContent = s.node;
  const degraded = s.problems.length > 0;
  $("state").textContent = degraded ? "degraded" : s.state;
  $("state").className = "badge " + (degraded ? "bad" : tone(s.state));
  const sum = s.summed ? `sum of ${s.summed.length} of ${s.summed.length + (s.unanswered || []).length} nodes${s.unanswered ? ", without " + s.unanswered.join(", ") : ""} · ` : "";
  $("latency-caption").textContent = "Time to the first byte, ms" + (s.summed ? ", on the slowest node" : "");
  $("facts").textContent = `${sum}lbd ${s.version} · generation ${s.generation} · configured ${s.owner === "file" ? "in " + s.file : "with lbctl"} · up ${ago(s.started, clock)}`;

  showEvents(now);
  $("problems").hidden = !degraded;
  $("problem-list").replaceChildren(...s.problems.map((p) => {
    const li = element("li", `${p.nodes ? "on " + p.nodes.join(", ") + ": " : ""}${p.subject} ${p.text}`);
    if (p.do) li.append(" \u2192 ", ...advice(p.do));
    li.append(...(p.related || []).map((symptom) => element("div", "also: " + symptom, "soft")));
    return li;
  }));
  $("notes").hidden = !s.notes?.length;
  $("note-count").textContent = s.notes?.length === 1 ? "1 note" : `${s.notes?.length} notes`;
  $("note-list").replaceChildren(...(s.notes || []).map((note) => {
    const li = element("li");
    li.append(...advice(note));
    return li;
  }));

  const total = (key) => [...flows.values()].reduce((sum, r) => sum + r[key], 0);
  const requests = total("requests"), errors = total("errors");
  const hitRatio = now.cache.memory > 0 ? [["Cache hits", percent(total("cached"), total("cacheable"))]] : [];
  const latency = merged([...flows.values()].map((r) => r.buckets));
  const down = now.backends.filter((b) => b.state !== "up").length;
  const time = before ? seconds(now, before) : 1;

  numbers([["Requests/s", amount(requests)], ["4xx/s", amount(total("4xx")), total("4xx") > requests / 2 ? "warn" : ""], ["Errors/s", amount(errors), errors > 0 ? "bad" : ""],
    ["p99", duration(percentile(latency, 0.99))], ...hitRatio, ["Connections", amount(s.connections)],
    ["Backends up", `${now.backends.length - down} of ${now.backends.length}`, now.backends.some((b) => b.state !== "up" && !b.standby) ? "warn" : ""],
    ["Fast path", s.fastpath.mode, s.fastpath.mode === "off" ? "soft" : ""]]);

  table("exposed-table", [["Listener"], ["Address", "span"], ["Protocol"], ["Ready", "number"], ["Connections", "number"], ...trafficHeads, ["In/s", "number"], ["Out/s", "number"]],
    s.listeners.map((l) => {
      const r = flows.get(l.name);
      return failingIf(hasProblem(s, "listener " + l.name), [l.name, l.bind + (l.scope === "vip" ? " (VIP)" : ""), l.protocol, [`${l.live} of ${l.slots}`, l.live < l.slots ? "bad" : ""], amount(l.connections),
        ...trafficCells(r), bytes(r?.bytesIn), bytes(r?.bytesOut)]);
    }).concat(s.services.map((v) => [v.name, v.bind, `${v.protocol}, ${v.forward}`, [`${v.usable} of ${v.backends}`, v.usable ? "" : "bad"], "-", ...trafficCells(), "-", "-"])), "no listener");
  const f = s.fastpath;
  $("fastpath").textContent = `Fast path: ${f.mode}` + (f.interfaces ? " (" + Object.entries(f.interfaces).map(([k, v]) => k + " " + v).join(", ") + ")" : "") +
    (f.reason ? ", because " + f.reason : "") + (f.epoch ? ` · epoch ${f.epoch}` : "");

  const pools = new Map(s.pools.map((p) => [p.name, p]));
  showRoutes(s, pools, rates(now, before, "routes"));
  showMore("routes", now.more_routes, "lbctl route list");
  showHosts(s, rates(now, before, "hosts"));
  showCertificates(now.certificates || [], clock);
  showMore("certificates", now.more_certificates, "lbctl cert list");

  const isTroubled = (b) => hasProblem(s, "backend " + b.id);
  const elsewhere = (b) => Object.entries(b.elsewhere || {}).map(([state, nodes]) => `; ${state} on ${nodes.join(", ")}`).join("");
  const failures = (b) => Object.entries(b.reasons || {}).sort(([, m], [, n]) => n - m).slice(0, 2).map(([reason, n]) => `${amount(n)} ${reason}`).join("\n") || "-";
  const order = (b) => (b.standby ? 3 : bad.includes(b.state) || isTroubled(b) ? 0 : b.state === "up" ? 2 : 1);
  table("backends-table", [["Backend", "wide"], ["State"], ["Reason", "wide"], ["Since", "number"], ["Weight", "number"], ["Active", "number"], ["Requests/s", "number"], ["Errors/s", "number"], ["p99", "number"], ["Failures", "span"]],
    now.backends.slice().sort((a, b) => order(a) - order(b)).map((b) => {
      const r = servers.get(b.id);
      const noResult = pools.get(b.pool)?.check ? "no health check is finished yet" : "the pool has no health check";
      const why = b.ejected ? `${b.ejected.reason}, ejected by ${b.ejected.workers} of ${b.ejected.of} workers until ${clockTime(new Date(b.ejected.until))}` : b.drain ? "drained by an operator" : b.disable ? "disabled by an operator" : b.check || noResult;
      return failingIf(order(b) === 0, [b.id + (b.backup ? " (backup)" : ""), b.standby && b.state === "down" ? ["standby", "soft"] : [b.state + elsewhere(b), b.state === "up" && (b.elsewhere || isTroubled(b)) ? "warn" : tone(b.state)], why, ago(b.since, clock), b.weight, b.active,
        r ? amount(r.requests) : "-", r ? [amount(r.errors), r.errors > 0 ? "bad" : ""] : "-", r ? duration(percentile(r.buckets, 0.99)) : "-", failures(b)]);
    }), "no backend");

  showCache(now.cache, before && before.cache, time);

  const weightOf = (n) => (n.listed && ["serving", "unresponsive"].includes(n.state) ? n.weight : 0);
  const weights = s.nodes.reduce((sum, n) => sum + weightOf(n), 0);
  table("nodes-table", [["Node", "wide"], ["State"], ["Sync"], ["Share", "number"], ["View"], ["Connections", "number"], ["Address", "span"]],
    s.nodes.map((n) => [n.name + (n.self ? " (this)" : ""), [n.state, tone(n.state)], [n.in_sync || n.self ? "in sync" : n.differs ? "different " + n.differs : "out of sync", n.in_sync || n.self ? "good" : "bad"],
      percent(weightOf(n), weights), n.view ? n.view.toString(16) : "-", n.connections === undefined ? "-" : amount(n.connections), n.address || "-"]));
  showStore(s.store);
  table("workers-table", [["Worker"], ["State"], ["PID", "number"], ["Slots"], ["Version", "span"], ["Since", "number"], ["Restarts", "number"], ["Detail", "wide"]],
    s.workers.map((w) => [(w.node ? w.node + " " : "") + w.name, [w.state, tone(w.state)], w.pid, (w.slots || []).join(" ") || "-", w.version || "-", ago(w.since, clock), [w.restarts, w.restarts ? "warn" : ""], w.detail || ""]));
  if (first) plotAll();
}

function hasProblem(status, subject) {
  return status.problems.some((p) => p.subject === subject || (p.related || []).some((symptom) => symptom.startsWith(subject + " ")));
}

const trafficHeads = ["Requests/s", ...classes.map((name) => name + "/s"), "p50", "p99", "Requests"].map((title) => [title, "number"]);

// trafficCells returns the cells below trafficHeads. r is undefined if there has been no request.
function trafficCells(r) {
  if (!r) return trafficHeads.map(() => "-");
  const tones = { "4xx": "warn", "5xx": "bad" };
  return [amount(r.requests), ...classes.map((name) => [amount(r[name]), r[name] > 0 ? tones[name] || "" : "soft"]),
    duration(percentile(r.buckets, 0.5)), duration(percentile(r.buckets, 0.99)), amount(r.flow.requests)];
}

// showRoutes shows the routes with their traffic, and then the traffic that belongs to none of them.
function showRoutes(status, pools, traffic) {
  const rows = status.routes.map((r) => {
    const to = r.target.replace(/^(pool|split) /, "").split(" ").map((name) => pools.get(name) || pools.get(name.replace(/:[\d.]+%?$/, ""))).filter(Boolean);
    const tone = to.some((p) => !p.usable) ? "bad" : to.some((p) => p.usable < p.backends) ? "warn" : "good";
    const isTroubled = hasProblem(status, "route " + r.label) || hasProblem(status, `route '${r.label}'`);
    return failingIf(isTroubled || tone === "bad", [r.index, [r.name ? r.name + ": " + r.match : r.label, isTroubled ? "bad" : ""], [...(r.filters || []), r.target].join(" \u2192 "),
      to.length ? [to.map((p) => `${p.usable} of ${p.backends}`).join(", "), tone] : "-", ...trafficCells(traffic.get(r.label))]);
  });
  const special = new Map([["(none)", "requests without a route"], ["(other)", "routes beyond the limit of 200"]]);
  for (const [label, r] of traffic) {
    const isListed = status.routes.some((route) => route.label === label);
    if (!isListed && (special.has(label) || r.requests > 0)) rows.push(["-", [special.get(label) || label, "soft"], "-", "-", ...trafficCells(r)]);
  }
  table("routes-table", [["#", "number"], ["Route", "wide"], ["Filters and target", "wide"], ["Usable", "number"], ...trafficHeads], rows, "no route, so every request gets a 404");
}

// showHosts shows the busiest host first.
function showHosts(status, traffic) {
  const special = new Map([["*", "hosts that no route names"], ["(other)", "hosts beyond the limit of 200"]]);
  const hosts = [...traffic].sort(([, a], [, b]) => b.requests - a.requests || b.flow.requests - a.flow.requests);
  table("hosts-table", [["Host", "wide"], ...trafficHeads], hosts.map(([name, r]) =>
    failingIf(hasProblem(status, "host " + name), [special.has(name) ? [special.get(name), "soft"] : name, ...trafficCells(r)])), "no request yet");
}

// showCertificates warns in the last sixth of a certificate's life, when a renewal is overdue.
function showCertificates(all, clock) {
  $("certificates").hidden = $("certificates-link").hidden = all.length === 0;
  table("certificates-table", [["Names", "wide"], ["Used by"], ["Issuer", "wide"], ["Expires"], ["Left", "number"], ["Renewal", "wide"]], all.map((c) => {
    const end = Date.parse(c.not_after), isPlaceholder = c.renewal && !c.renewal.issued;
    const isDue = end - clock < Math.min((end - Date.parse(c.not_before)) / 6, 30 * 86400e3);
    const left = isPlaceholder ? ["not issued", "bad"] : end <= clock ? ["expired", "bad"] : [timeSpan(end - clock), isDue ? "warn" : "good"];
    const renewal = c.shared ? "as a shared file" : !c.renewal ? "by its file" : c.renewal.error ? ["failed: " + c.renewal.error, "bad"] : "by ACME " + (c.renewal.next || "").slice(0, 10);
    const user = (c.pool ? "pool " + c.pool : "listener " + c.listener) + (c.nodes ? " on " + c.nodes.join(", ") : "");
    return [(c.names || []).join(", ") || c.subject, user, c.issuer, isPlaceholder ? "-" : c.not_after.slice(0, 10), left, renewal];
  }));
}

// showMore says how many routes or certificates the page, and so its search, omits.
function showMore(what, number, command) {
  $("more-" + what).hidden = !number;
  $("more-" + what).replaceChildren(...advice(`${amount(number)} more ${what}: \`${command}\``));
}

// showStore shows the quorum and the members of the store of the shared configuration.
function showStore(store) {
  $("store").hidden = !store;
  if (!store) return;
  const members = (store.members || []).flatMap((m) => [" · ", element("span",
    m.node + " " + (m.leader ? "leader" : m.learner ? "learner" : "voter") + (m.alive ? "" : " down"), m.alive ? "" : "bad")]);
  $("store").replaceChildren(store.external ? "External store: " : "Store: ",
    element("span", store.quorum ? "quorum" : "no quorum", store.quorum ? "good" : "bad"), ...members);
}

// showCache shows the rates of requests by result. Saved ones caused no request to a backend.
function showCache(c, then, time) {
  const used = c && c.memory > 0;
  $("cache").hidden = $("cache-link").hidden = $("chart-hits").parentElement.hidden = !used;
  if (!used) return;
  const saved = (results) => (results.hit || 0) + (results.stale || 0) + (results.joined || 0);
  const old = new Map((then ? then.traffic : []).map((t) => [t.listener + " " + t.pool, t]));
  table("cache-table", [["Listener"], ["Pool"], ["Hit ratio", "number"], ["Saved/s", "number"], ["Refreshed/s", "number"], ["Misses/s", "number"], ["Passed/s", "number"], ["Bytes saved/s", "number"]],
    c.traffic.map((t) => {
      const o = old.get(t.listener + " " + t.pool);
      const per = (kind, key) => (then ? Math.max(0, (t[kind][key] || 0) - (o?.[kind][key] || 0)) / time : NaN);
      const rate = {}, bytesPer = {};
      for (const key of ["hit", "stale", "joined", "refreshed", "miss", "pass"]) { rate[key] = per("requests", key); bytesPer[key] = per("bytes", key); }
      const all = Object.values(rate).reduce((a, b) => a + b, 0);
      return [t.listener, t.pool, percent(saved(rate), all), amount(saved(rate)), amount(rate.refreshed), amount(rate.miss), amount(rate.pass), bytes(saved(bytesPer))];
    }), "no request yet");
  $("cache-memory").textContent = `Memory: ${bytes(c.used)} of ${bytes(c.memory)} · ${amount(c.objects)} responses · evicted ${bytes(c.evicted_bytes)}` +
    (c.reasons.length ? " · not stored: " + c.reasons.slice(0, 5).map((r) => `${r.reason} ${amount(r.requests)}`).join(", ") : "");
}

function numbers(all) {
  $("numbers").replaceChildren(...all.map(([name, value, className]) => {
    const d = element("div");
    d.append(element("dt", name), element("dd", value, className));
    return d;
  }));
}

// folded are events, newest first, where one that repeats what was last said of
// its subject on its node is a number only.
function folded(list) {
  const last = new Map();
  const out = [];
  for (const e of list) {
    const key = e.node + " " + e.subject, of = last.get(key);
    if (of && of.e.kind === e.kind) {
      of.n++;
      continue;
    }
    const one = { e, n: 1 };
    last.set(key, one);
    out.push(one);
  }
  return out;
}

// detailOf omits the reason of a problem, because its detail is a sentence that says the same.
function detailOf(e) { return e.kind.startsWith("problem.") ? e.detail : [e.reason, e.detail].filter(Boolean).join(": "); }

function showEvents(now) {
  table("events-table", [["Time"], ["Node"], ["Event", "span"], ["Subject", "wide"], ["Detail", "wide"]],
    folded([...now.events].reverse()).map(({ e, n }) => [clockTime(new Date(e.time)), e.node || now.status.node, e.kind, e.subject, detailOf(e) + (n > 1 ? ` (${n} times)` : "")]), "no events");
}

// ---- the stream

function listen() {
  const stream = new EventSource("dashboard/stream");
  stream.addEventListener("earlier", (m) => { recent = [JSON.parse(m.data)]; });
  stream.addEventListener("points", (m) => addPoints(JSON.parse(m.data)));
  stream.addEventListener("look", (m) => show(JSON.parse(m.data)));
  stream.addEventListener("failure", (m) => { $("state").textContent = JSON.parse(m.data); $("state").className = "badge bad"; });
  stream.onerror = () => {
    $("state").textContent = "no response from the node";
    $("state").className = "badge bad";
    recent = [];
    if (stream.readyState === EventSource.CLOSED) setTimeout(listen, 2000);
  };
}

listen();

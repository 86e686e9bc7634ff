// The dashboard. lbd sends what it shows as text, and nothing here parses HTML, so a hostile name stays a name.
import { addPoints, lastPointTime, showCharts } from "./charts.js";
import { byID, element, showList, showText } from "./dom.js";
import { listen } from "./stream.js";
import { orders, showTable } from "./table.js";

/** @typedef {import("./table.js").Cell} Cell */
/**
 * @typedef {object} Look mirrors the type in dashboard_look.go
 * @property {string} node
 * @property {Cell} state
 * @property {string} facts
 * @property {boolean} summed
 * @property {string[]} problems
 * @property {string[]} notes
 * @property {{title: string, value: Cell}[]} numbers
 * @property {string[]} listeners
 * @property {Record<string, Cell[] | null>} remarks
 * @property {Record<string, import("./table.js").Table>} tables
 */

const search = /** @type {HTMLInputElement} */ (byID("search"));
const phone = matchMedia("(max-width: 40rem)");
let title = "Cirque";

/** @param {Look} look */
function show(look) {
  title = `${look.state[1] === "good" ? "" : look.state[0] + " · "}${look.node} · Cirque`;
  showText(byID("node"), look.node);
  showText(byID("state"), look.state[0], "badge " + look.state[1]);
  showText(byID("facts"), look.facts);
  byID("problems").hidden = look.problems.length === 0;
  showList(byID("problem-list"), look.problems, () => element("li"), showAdvice);
  byID("notes").hidden = look.notes.length === 0;
  showText(byID("note-count"), look.notes.length === 1 ? "1 note" : `${look.notes.length} notes`);
  showList(byID("note-list"), look.notes, () => element("li"), showAdvice);
  showList(byID("numbers"), look.numbers, () => element("div", element("dt"), element("dd")), (div, number) => {
    showText(div.children[0], number.title);
    showText(div.children[1], ...number.value);
  });
  for (const name of ["certificates", "cache"]) byID(name).hidden = byID(name + "-link").hidden = !look.tables[name];
  for (const [name, table] of Object.entries(look.tables)) showTable(name, table, stream.reopen);
  for (const [id, parts] of Object.entries(look.remarks)) {
    byID(id).hidden = !parts;
    showList(byID(id), parts ?? [], () => element("span"), (span, part) => showText(span, ...part));
  }
  showText(byID("latency-caption"), "Time to the first byte, ms" + (look.summed ? ", on the slowest node" : ""));
  showCharts(look.listeners, Boolean(look.tables.cache));
}

/**
 * Shows a text whose commands stand in backticks.
 * @param {Element} item
 * @param {string} text
 */
function showAdvice(item, text) {
  showList(item, text.split("`"), (i) => element(i % 2 ? "code" : "span"), (part, words) => showText(part, words));
}

/** @param {string} trouble why the values are not current, or "" if they are */
function showContact(trouble) {
  document.body.classList.toggle("stale", trouble !== "");
  byID("contact").hidden = trouble === "";
  showText(byID("contact"), trouble);
  document.title = trouble ? "no contact · Cirque" : title;
}

const stream = listen({
  query: () => ({ search: search.value, rows: phone.matches ? "10" : "50", since: String(lastPointTime()), ...orders }),
  onLook: show,
  onPoints: addPoints,
  onContact: showContact,
});

let typing = 0;
search.addEventListener("input", () => {
  clearTimeout(typing);
  typing = window.setTimeout(stream.reopen, 200);
});
phone.addEventListener("change", stream.reopen);

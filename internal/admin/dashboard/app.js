// The dashboard. lbd sends what it shows as text, and nothing here parses HTML, so a hostile name stays a name.
import { choices, choose } from "./address.js";
import { addPoints, lastPointTime, showCharts } from "./charts.js";
import { byID, element, showKeyed, showList, showText } from "./dom.js";
import { listen } from "./stream.js";
import { showTable } from "./table.js";

/** @typedef {import("./table.js").Cell} Cell */
/**
 * @typedef {object} Look mirrors the type in dashboard_look.go
 * @property {string} node
 * @property {Cell} state
 * @property {string} facts
 * @property {boolean} summed
 * @property {string[]} problems
 * @property {string[] | null} [keys]
 * @property {string[]} notes
 * @property {{title: string, value: Cell}[]} numbers
 * @property {string[]} listeners
 * @property {Record<string, Cell[] | null>} remarks
 * @property {Record<string, import("./table.js").Table>} tables
 */

const search = /** @type {HTMLInputElement} */ (byID("search"));
const over = /** @type {HTMLSelectElement} */ (byID("over"));
const phone = matchMedia("(max-width: 40rem)");
let title = "Cirque";

/** @param {Look} look */
function show(look) {
  title = `${look.state[1] === "good" ? "" : look.state[0] + " · "}${look.node} · Cirque`;
  showText(byID("node"), look.node);
  showText(byID("state"), look.state[0], "badge " + look.state[1]);
  showText(byID("facts"), look.facts);
  byID("problems").hidden = look.problems.length === 0;
  showKeyed(byID("problem-list"), look.problems, (text, i) => look.keys?.[i] ?? text, "li", showAdvice);
  byID("notes").hidden = look.notes.length === 0;
  showText(byID("note-count"), look.notes.length === 1 ? "1 note" : `${look.notes.length} notes`);
  showKeyed(byID("note-list"), look.notes, (text) => text.replace(/\d+/g, ""), "li", showAdvice);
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
  showHits(look.tables);
  showText(byID("latency-caption"), "Time to the first byte, ms" + (look.summed ? ", on the slowest node" : ""));
  showCharts(look.listeners, Boolean(look.tables.cache));
}

/**
 * Says in the bar which sections a search has found something in, because they may be out of view.
 * @param {Look["tables"]} tables
 */
function showHits(tables) {
  /** @type {Record<string, number>} */
  const found = { nodes: tables.workers.found };
  for (const [name, table] of Object.entries(tables)) found[name] = (found[name] ?? 0) + table.found;
  const isSearching = (choices().search ?? "").trim() !== "";
  const links = Array.from(document.querySelectorAll("nav a"), (a) => ({ id: a.getAttribute("href")?.slice(1) ?? "", title: a.textContent }))
    .filter(({ id }) => isSearching && found[id] > 0);
  byID("hits").hidden = !isSearching;
  showText(byID("hits-head"), links.length > 0 ? "Found:" : "No table has a match.");
  showKeyed(byID("hit-list"), links, ({ id }) => id, "a", (a, { id, title }) => {
    a.setAttribute("href", "#" + id);
    showText(a, `${found[id]} in ${title}`);
  });
}

/**
 * Shows a text whose commands stand in backticks. One within a word, as in the pattern of a route, stays text.
 * @param {Element} item
 * @param {string} text
 */
function showAdvice(item, text) {
  showList(item, text.split(/(?<=^|\s\(?)`([^`]+)`/), (i) => element(i % 2 ? "code" : "span"), (part, words) => showText(part, words));
}

/** @param {string} trouble why the values are not current, or "" if they are */
function showContact(trouble) {
  document.body.classList.toggle("stale", trouble !== "");
  byID("contact").hidden = trouble === "";
  showText(byID("contact"), trouble);
  document.title = trouble ? "no contact · Cirque" : title;
}

const stream = listen({
  query: () => ({ ...choices(), rows: phone.matches ? "10" : "50", since: String(lastPointTime()) }),
  onLook: show,
  onPoints: addPoints,
  onContact: showContact,
});

function showChoices() {
  search.value = choices().search ?? "";
  over.value = choices().over === "minutes" ? "minutes" : "";
}

showChoices();
let typing = 0;
search.addEventListener("input", () => {
  clearTimeout(typing);
  typing = window.setTimeout(() => {
    choose("search", search.value);
    stream.reopen();
  }, 200);
});
over.addEventListener("change", () => {
  choose("over", over.value);
  stream.reopen();
});
addEventListener("popstate", () => {
  showChoices();
  stream.reopen();
});
phone.addEventListener("change", stream.reopen);

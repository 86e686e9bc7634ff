// The tables. lbd searches and sorts them; see dashboard_table.go.
import { byID, element, isSelected, showList, showText } from "./dom.js";

/** @typedef {[text: string, tone: string]} Cell */
/** @typedef {{title: string, class?: string}} Column */
/** @typedef {{key: string, failing?: boolean, cells: Cell[]}} Row */
/** @typedef {{columns: Column[], rows: Row[], remark?: string}} Table */

/** @type {Record<string, string>} by table, the number of the sorted column from 1, which is negative for descending order */
export const orders = {};

/**
 * @param {string} name
 * @param {Table} table
 * @param {() => void} onSort
 */
export function showTable(name, table, onSort) {
  const e = /** @type {HTMLTableElement} */ (byID(name + "-table"));
  if (!e.tHead) {
    e.className = "stack";
    e.append(tableHead(name, table.columns, onSort), element("tbody"));
    e.parentElement?.after(Object.assign(element("p"), { id: name + "-remark", className: "soft" }));
  }
  e.classList.toggle("sorted", name in orders);
  showRows(e.tBodies[0], table);
  showText(byID(name + "-remark"), table.remark ?? "");
}

/**
 * Returns a row of buttons. The first click sorts numbers downwards and texts upwards, the second reverses that, and the
 * third restores the table's own order.
 * @param {string} name
 * @param {Column[]} columns
 * @param {() => void} onSort
 */
function tableHead(name, columns, onSort) {
  const tr = element("tr");
  columns.forEach((column, i) => {
    const button = element("button"), th = element("th", button), first = column.class === "number" ? -(i + 1) : i + 1;
    button.textContent = column.title;
    Object.assign(th, { scope: "col", className: column.class ?? "" });
    button.addEventListener("click", () => {
      const was = Number(orders[name]), order = was === first ? -first : was === -first ? 0 : first;
      if (order) orders[name] = String(order);
      else delete orders[name];
      for (const other of Array.from(tr.children)) other.ariaSort = other === th && order ? (order > 0 ? "ascending" : "descending") : null;
      onSort();
    });
    tr.append(th);
  });
  return element("thead", tr);
}

/**
 * Keeps each row's element. While the user has selected text in the table, no row comes, goes or moves.
 * @param {HTMLTableSectionElement} body
 * @param {Table} table
 */
function showRows(body, table) {
  const unused = new Map(Array.from(body.rows, (tr) => [tr.dataset.key, tr]));
  const keys = new Set(table.rows.map((row) => row.key)), holds = body.rows.length > 0 && isSelected(body);
  for (const [key = "", tr] of unused) {
    if (!keys.has(key) && holds) tr.className = "stale";
    else if (!keys.has(key)) tr.remove();
  }
  table.rows.forEach((row, i) => {
    const tr = unused.get(row.key) ?? emptyRow(row.key);
    unused.delete(row.key);
    const className = row.failing ? "failing" : "";
    if (tr.className !== className) tr.className = className;
    showList(tr, row.cells, (k) => emptyCell(table.columns[k]), (td, cell, k) => showText(td, cell[0], classOf(table.columns[k], cell)));
    if (!holds && body.rows[i] !== tr) body.insertBefore(tr, body.rows[i] ?? null);
  });
  while (!holds && body.rows.length > table.rows.length) body.deleteRow(-1);
}

/**
 * @param {Column} column
 * @param {Cell} cell
 */
function classOf(column, [text, tone]) {
  return `${column.class ?? ""} ${tone} ${text === "-" ? "nothing" : text.includes("\n") ? "lines" : ""}`.trim();
}

/** @param {string} key */
function emptyRow(key) {
  const tr = document.createElement("tr");
  tr.dataset.key = key;
  return tr;
}

/** @param {Column} column */
function emptyCell(column) {
  const td = element("td");
  td.dataset.head = column.title;
  return td;
}

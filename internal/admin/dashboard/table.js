// The tables. lbd searches and sorts them; see dashboard_table.go.
import { choices, choose } from "./address.js";
import { byID, element, showKeyed, showList, showText } from "./dom.js";

/** @typedef {[text: string, tone: string]} Cell */
/** @typedef {{title: string, class?: string}} Column */
/** @typedef {{key: string, failing?: boolean, cells: Cell[]}} Row */
/** @typedef {{columns: Column[], rows: Row[], remark?: string, found: number}} Table */

/**
 * @param {string} name
 * @param {Table} table
 * @param {() => void} onSort
 */
export function showTable(name, table, onSort) {
  const e = /** @type {HTMLTableElement} */ (byID(name + "-table"));
  if (!e.tHead) {
    e.className = "stack";
    e.append(element("thead"), element("tbody"));
    e.parentElement?.after(Object.assign(element("p"), { id: name + "-remark", className: "soft" }));
  }
  showHead(e.createTHead(), name, table.columns, onSort);
  showKeyed(e.tBodies[0], table.rows, (row) => row.key, "tr", (tr, row) => {
    const className = row.failing ? "failing" : "";
    if (tr.className !== className) tr.className = className;
    showList(tr, row.cells, (k) => emptyCell(table.columns[k]), (td, cell, k) => showText(td, cell[0], classOf(table.columns[k], cell)));
  });
  showText(byID(name + "-remark"), table.remark ?? "");
}

/**
 * Shows a row of buttons. The first click sorts numbers downwards and texts upwards, the second reverses that, and the
 * third restores the table's own order. An order is the number of a column from 1, and negative if it is descending.
 * @param {HTMLTableSectionElement} head
 * @param {string} name
 * @param {Column[]} columns
 * @param {() => void} onSort
 */
function showHead(head, name, columns, onSort) {
  const order = () => Number(choices()[name] ?? 0), shown = order();
  showKeyed(head.rows[0] ?? head.insertRow(), columns.map((column, i) => ({ column, number: i + 1 })), (c) => c.number + c.column.title, "th",
    (th, { column, number }) => {
      const sort = Math.abs(shown) === number ? (shown > 0 ? "ascending" : "descending") : null;
      if (th.ariaSort !== sort) th.ariaSort = sort;
      if (th.firstChild) return;
      const button = th.appendChild(element("button")), first = column.class === "number" ? -number : number;
      button.textContent = column.title;
      Object.assign(th, { scope: "col", className: column.class ?? "" });
      button.addEventListener("click", () => {
        choose(name, order() === -first ? "" : String(order() === first ? -first : first));
        onSort();
      });
    });
}

/**
 * @param {Column} column
 * @param {Cell} cell
 */
function classOf(column, [text, tone]) {
  return `${column.class ?? ""} ${tone} ${text === "-" ? "nothing" : text.includes("\n") ? "lines" : ""}`.trim();
}

/** @param {Column} column */
function emptyCell(column) {
  const td = element("td");
  td.dataset.head = column.title;
  return td;
}

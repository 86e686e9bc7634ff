// Changes the page in place, so that the focus, the scroll position and a selection survive an update.

/** @param {string} id */
export function byID(id) { return /** @type {HTMLElement} */ (document.getElementById(id)); }

/**
 * @param {string} tag
 * @param {...Element} children
 */
export function element(tag, ...children) {
  const e = document.createElement(tag);
  e.append(...children);
  return e;
}

// Each question to the selection makes the browser lay out the page, which is far too slow to do for every cell.
/** @type {Range | undefined} */
let selected;
document.addEventListener("selectionchange", () => {
  const selection = getSelection();
  selected = selection?.rangeCount ? selection.getRangeAt(0) : undefined;
});

/** @param {Node} node */
function isSelected(node) { return Boolean(selected && !selected.collapsed && selected.intersectsNode(node)); }

/**
 * Sets the text and the class of an element. A selection survives as long as its text stays the same.
 * @param {Element} e
 * @param {string} text
 * @param {string} [className]
 */
export function showText(e, text, className) {
  const local = inLocalTime(text);
  if (!(e.firstChild instanceof Text)) e.textContent = local;
  else if (e.firstChild.data !== local) e.firstChild.data = local; // a new node would need a new style
  if (className !== undefined && e.className !== className) e.className = className;
}

/**
 * Like showList, but an item keeps its element for as long as it keeps its key. Moving an element would end a selection in
 * it, so the others move around it.
 * @template T
 * @param {Element} parent
 * @param {T[]} items
 * @param {(item: T, index: number) => string} keyOf
 * @param {string} tag
 * @param {(child: HTMLElement, item: T) => void} fill
 */
export function showKeyed(parent, items, keyOf, tag, fill) {
  const old = /** @type {HTMLElement[]} */ (Array.from(parent.children));
  const unused = new Map(old.map((child) => [child.dataset.key, child]));
  const children = items.map((item, i) => {
    const key = keyOf(item, i), child = unused.get(key) ?? element(tag);
    unused.delete(key);
    if (child.dataset.key !== key) child.dataset.key = key;
    fill(child, item);
    return child;
  });
  const kept = new Set(children);
  for (const child of old) if (!kept.has(child)) child.remove();
  let next = parent.firstElementChild;
  for (const child of children) {
    if (child === next || (isSelected(child) && follows(child, next))) next = child.nextElementSibling;
    else parent.insertBefore(child, next);
  }
}

/**
 * @param {Element} e
 * @param {Element | null} other
 */
function follows(e, other) { return Boolean(other && other.compareDocumentPosition(e) & Node.DOCUMENT_POSITION_FOLLOWING); }

/**
 * Gives an element one child for each item.
 * @template T
 * @param {Element} parent
 * @param {T[]} items
 * @param {(index: number) => Element} create
 * @param {(child: Element, item: T, index: number) => void} fill
 */
export function showList(parent, items, create, fill) {
  while (parent.children.length > items.length) parent.lastElementChild?.remove();
  let next = parent.firstElementChild;
  items.forEach((item, i) => {
    const child = next ?? parent.appendChild(create(i));
    next = child.nextElementSibling;
    fill(child, item, i);
  });
}

/** @param {Date} date */
export function clockTime(date) { return date.toTimeString().slice(0, 8); }

/** @param {string} text in which lbd has written times in UTC, with or without their dates */
export function inLocalTime(text) {
  if (!text.includes(" UTC")) return text;
  return text.replace(/\b(?:(\d{4}-\d\d-\d\d) (at )?)?(\d\d:\d\d:\d\d) UTC\b/g, (all, day, at = "", time) => {
    const date = new Date(`${day ?? new Date().toISOString().slice(0, 10)}T${time}Z`);
    if (Number.isNaN(date.getTime())) return all;
    const localDay = new Date(date.getTime() - date.getTimezoneOffset() * 60e3).toISOString().slice(0, 10);
    return (day ? `${localDay} ${at}` : "") + clockTime(date);
  });
}

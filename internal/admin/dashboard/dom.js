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
export function isSelected(node) { return Boolean(selected && !selected.collapsed && selected.intersectsNode(node)); }

/**
 * Sets the text and the class of an element. A text that the user has selected stays until the selection ends.
 * @param {Element} e
 * @param {string} text
 * @param {string} [className]
 */
export function showText(e, text, className) {
  const local = inLocalTime(text);
  if (!(e.firstChild instanceof Text)) e.textContent = local;
  else if (e.firstChild.data !== local && !isSelected(e)) e.firstChild.data = local; // a new node would need a new style
  if (className !== undefined && e.className !== className) e.className = className;
}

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

/** @param {string} text in which lbd has written times of day in UTC */
export function inLocalTime(text) {
  if (!text.includes(" UTC")) return text;
  return text.replace(/\b(\d\d):(\d\d):(\d\d) UTC\b/g, (_, hours, minutes, seconds) =>
    clockTime(new Date(new Date().setUTCHours(Number(hours), Number(minutes), Number(seconds)))));
}

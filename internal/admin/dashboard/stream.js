// The connection to lbd, which sends something every second. A connection can go silent without an error.
import { clockTime } from "./dom.js";

const patience = 5000; // milliseconds
const retryAfter = 2000;

/**
 * @typedef {object} Listener
 * @property {() => Record<string, string>} query selects what lbd sends
 * @property {(look: import("./app.js").Look) => void} onLook
 * @property {(points: import("./charts.js").Point[]) => void} onPoints
 * @property {(trouble: string) => void} onContact gets why the values are not current, or ""
 */

/**
 * Opens the stream, and opens it again whenever it fails or is silent.
 * @param {Listener} listener
 * @returns {{reopen: () => void}} reopen applies a new query
 */
export function listen(listener) {
  /** @type {EventSource | undefined} */
  let source;
  /** @type {Date | undefined} */
  let heardAt;
  let timer = 0;

  /** @param {string} why */
  const lose = (why) => listener.onContact(heardAt ? `${why}. These values are from ${clockTime(heardAt)}.` : why);

  /** @param {number} delay */
  function reopenAfter(delay) {
    clearTimeout(timer);
    timer = window.setTimeout(() => {
      lose("No response from the node");
      reopen();
      reopenAfter(patience);
    }, delay);
  }

  function hear() {
    heardAt = new Date();
    listener.onContact("");
    reopenAfter(patience);
  }

  function reopen() {
    source?.close();
    source = new EventSource("dashboard/stream?" + new URLSearchParams(listener.query()));
    source.addEventListener("points", (m) => listener.onPoints(JSON.parse(m.data)));
    source.addEventListener("alive", hear);
    source.addEventListener("look", (m) => {
      listener.onLook(JSON.parse(m.data));
      hear();
    });
    source.addEventListener("failure", (m) => {
      lose(JSON.parse(m.data));
      reopenAfter(patience);
    });
    source.onerror = () => {
      source?.close();
      lose("No response from the node");
      reopenAfter(retryAfter);
    };
  }

  // A browser may keep a page that its user has left, for the back button. It would keep the stream open too.
  addEventListener("pagehide", () => {
    source?.close();
    clearTimeout(timer);
    lose("Reconnecting");
  });
  addEventListener("pageshow", (event) => {
    if (!event.persisted) return;
    reopen();
    reopenAfter(patience);
  });

  reopen();
  reopenAfter(patience);
  return { reopen };
}

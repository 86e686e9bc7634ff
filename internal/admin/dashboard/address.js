// The query of the page's address holds what the user has chosen, so that it survives a reload and the back button. Its
// parameters are those of a selection in dashboard_table.go.

/** @returns {Record<string, string>} */
export function choices() { return Object.fromEntries(new URLSearchParams(location.search)); }

/**
 * @param {string} name
 * @param {string} value "" for the default
 */
export function choose(name, value) {
  const url = new URL(location.href);
  if (value) url.searchParams.set(name, value);
  else url.searchParams.delete(name);
  history.replaceState(null, "", url);
}

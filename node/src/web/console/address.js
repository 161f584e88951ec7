// The address says all that is shown, as in `#hosts?search=gpu`, so a link or the back button restores it.

export function pageName() {
  return location.hash.slice(1).split("?")[0] ?? "";
}

/** @param {string} name */
export function parameter(name) {
  return parameters().get(name) ?? "";
}

/**
 * The address of a page. Empty parameters are left out.
 * @param {string} page
 * @param {Record<string, string | number>} values
 */
export function linkTo(page, values) {
  return `#${page}${query(values)}`;
}

/**
 * The address of this page with other parameters.
 * @param {Record<string, string | number>} changes
 */
export function linkWith(changes) {
  return linkTo(pageName() || "overview", { ...Object.fromEntries(parameters()), ...changes });
}

/** @param {Record<string, string | number>} values */
export function query(values) {
  const given = Object.entries(values).filter(([, value]) => value !== "");
  return given.length > 0 ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

function parameters() {
  return new URLSearchParams(location.hash.split("?")[1]);
}

// A list as a table, a page at a time. On a narrow screen the style sheet turns each row into a card.

import { linkWith, parameter } from "../address.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { empty } from "./bits.js";

/** @import { Child } from "../dom.js" */

/**
 * @template Row
 * @typedef {object} Table
 * @property {string} noun What one row is.
 * @property {string} advice What to do if there is none.
 * @property {(row: Row) => string} key
 * @property {[title: string, cell: (row: Row) => Child, look?: "wide" | "number" | "buttons"][]} columns
 */

export const PAGE_ROWS = 50;

/**
 * @template Row
 * @param {Table<Row>} layout
 * @param {Row[]} rows
 * @param {{ note?: string, next?: string | number | null }} [foot] `next` is the next page's parameter `after`.
 */
export function table({ noun, advice, key, columns }, rows, { note = count(rows.length, noun), next } = {}) {
  const pages = h(
    "span.pages",
    null,
    parameter("after") && h("a", { href: linkWith({ after: "" }), onclick: toTop }, "First page"),
    next ? h("a", { href: linkWith({ after: next }), onclick: toTop }, "Next page") : null,
  );
  if (rows.length === 0) {
    const [title, text] = parameter("search")
      ? [`No ${noun} matches`, "Try a shorter search."]
      : [`No ${noun}s`, advice];
    return h("section.card", null, empty("blocks", title, text, pages));
  }
  const titles = columns.map(([title, , look = ""]) => h(`th.${look}`, { scope: "col" }, title));
  const cells = (/** @type {Row} */ row) =>
    columns.map(([title, cell, look = ""]) => h(`td.${look}`, { "data-title": title }, cell(row)));
  const body = rows.map((row) => h("tr", { "data-key": key(row) }, cells(row)));
  return h(
    "section.card.list",
    null,
    h("table", null, h("thead", null, h("tr", null, titles)), h("tbody", null, body)),
    h("p.count", null, note, pages),
  );
}

/**
 * A table of a whole list, which the browser searches and divides into pages.
 * @template Row
 * @param {Table<Row>} layout
 * @param {Row[]} rows
 * @param {(row: Row) => unknown[]} texts What the search looks in.
 */
export function searchedTable(layout, rows, texts) {
  const words = parameter("search").toLowerCase().split(/\s+/);
  const found = rows.filter((row) => words.every((word) => texts(row).join(" ").toLowerCase().includes(word)));
  return table(layout, found.slice(offset(), offset() + PAGE_ROWS), numbered(found.length, layout.noun));
}

/** The number of rows before this page, where pages are numbered. */
export function offset() {
  return Math.max(0, Number.parseInt(parameter("after"), 10) || 0);
}

/**
 * The foot of a page whose list has `total` rows.
 * @param {number} total
 * @param {string} noun
 */
export function numbered(total, noun) {
  const end = Math.min(total, offset() + PAGE_ROWS);
  const part = total > PAGE_ROWS ? `${number(offset() + 1)} to ${number(end)} of ` : "";
  return { note: part + count(total, noun), next: end < total ? end : null };
}

function toTop() {
  scrollTo(0, 0);
}

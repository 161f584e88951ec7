// Small elements that several pages use.

import { h } from "../dom.js";
import { number, share, size } from "../format.js";

/** @import { Child } from "../dom.js" */
/** @typedef {"good" | "warning" | "bad" | "busy" | "plain"} Tone */
/** @typedef {{ key: keyof Api.Origins, tone: string, title: string, words: string }} Origin */

/** Outlines on a grid of 24. */
const ICONS = {
  good: "M6 12.5l4 4 8-9",
  warning: "M12 5v9M12 19v.01",
  theme: "M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16v16M12 8h6.5M12 12h8M12 16h6.5",
  lock: "M6 11h12v9H6zM8.5 11V8a3.5 3.5 0 0 1 7 0v3",
  blocks: "M4 4h6.5v6.5H4zM13.5 4H20v6.5h-6.5zM4 13.5h6.5V20H4zM13.5 13.5H20V20h-6.5z",
};

/** The origins of bytes, in the order of every bar, chart and legend. */
const ORIGINS = /** @type {Origin[]} */ ([
  { key: "from_source", tone: "source", title: "Source", words: "the source" },
  { key: "from_parent", tone: "parent", title: "Parent", words: "the parent cluster" },
  { key: "from_peers", tone: "peers", title: "Peers", words: "peers" },
  { key: "from_cache", tone: "cache", title: "Cache", words: "the cache" },
]);
/** How many hosts a line names. */
const MAX_NAMED = 3;

/**
 * The origins to show. Most clusters have no parent.
 * @param {number[]} fromParent
 */
export function origins(...fromParent) {
  return ORIGINS.filter(({ key }) => key !== "from_parent" || fromParent.some((it) => it > 0));
}

/**
 * The bytes of one origin alone. In a reply, `from_source` includes `from_parent`.
 * @param {Api.Origins} bytes
 * @param {keyof Api.Origins} key
 */
export function only(bytes, key) {
  return key === "from_source" ? Math.max(0, bytes.from_source - bytes.from_parent) : bytes[key];
}

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));
}

/**
 * A word with a coloured dot.
 * @param {Tone} tone
 * @param {string} text
 */
export function state(tone, text) {
  return h(`span.state.${tone}`, null, text);
}

/** @param {string[]} words */
export function chips(words) {
  return h(
    "span.chips",
    null,
    words.map((word) => h("span.chip", null, word)),
  );
}

/**
 * A bar that is filled to `part` of `whole`.
 * @param {number} part
 * @param {number} whole
 */
export function meter(part, whole) {
  return h("span.bar", { "aria-hidden": "true" }, h("i.filled", { style: `width: ${100 * share(part, whole)}%` }));
}

/**
 * A bar that is divided by origin.
 * @param {Api.Origins} bytes
 */
export function originBar(
  bytes,
  label = origins(bytes.from_parent)
    .map(({ key, words }) => `${size(only(bytes, key))} from ${words}`)
    .join(", "),
) {
  const used = ORIGINS.filter(({ key }) => only(bytes, key) > 0);
  const parts = used.map(({ key, tone }) =>
    h(`i.${tone}`, { style: `flex: ${100 * share(only(bytes, key), total(bytes))}` }),
  );
  return h("span.bar", { role: "img", "aria-label": label, title: label }, parts);
}

/** @param {Api.Origins} bytes */
export function total(bytes) {
  return bytes.from_source + bytes.from_peers + bytes.from_cache;
}

/**
 * @param {Origin[]} shown
 * @param {(origin: Origin) => Child} label
 */
export function legend(shown, label) {
  const entries = shown.map((origin) => h(`span.${origin.tone}`, null, label(origin)));
  return h("p.legend", null, entries);
}

/**
 * Links of which one is chosen.
 * @param {Record<string, string>} labels By their values.
 * @param {string | null} chosen
 * @param {(value: string) => string} linkOf
 */
export function choices(labels, chosen, linkOf) {
  const links = Object.entries(labels).map(([value, label]) =>
    h("a", { href: linkOf(value), "aria-current": value === chosen }, label),
  );
  return h("span.choices", null, links);
}

/**
 * Such as "a, b, c and 7 more".
 * @param {Api.Names} hosts
 */
export function some({ count, names }) {
  const named = names.slice(0, MAX_NAMED);
  return named.join(", ") + (count > named.length ? ` and ${number(count - named.length)} more` : "");
}

/**
 * A URL or an image's name, with its last part stressed. It may break after each slash.
 * @param {string} text
 */
export function name(text) {
  const parts = text.split(/(?<=\/)(?=[^/])/);
  const last = parts.pop();
  const place = parts.flatMap((part) => [part, h("wbr")]);
  return h("span.name", null, h("span.dim", null, place), h("b", null, last));
}

/**
 * A message of the node, whose commands stand between backquotes.
 * @param {string} text
 */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", null, part) : part));
}

/**
 * @param {string} label
 * @param {() => unknown} act
 * @param {"" | "primary" | "quiet"} [look]
 */
export function button(label, act, look = "") {
  return h(`button.${look}`, { type: "button", onclick: act }, label);
}

/**
 * What a card shows instead of its content.
 * @param {keyof typeof ICONS} picture
 * @param {string} title
 * @param {string} advice
 * @param {Child} [action]
 */
export function empty(picture, title, advice, action) {
  return h("div.empty", null, icon(picture), h("b", null, title), h("p", null, prose(advice)), action);
}

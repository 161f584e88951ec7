// What the caches hold, by name, and which hosts have it.

import { block, remove, startJob } from "../actions.js";
import { linkTo, linkWith, parameter } from "../address.js";
import { ago, read } from "../api.js";
import { h } from "../dom.js";
import { count, size } from "../format.js";
import { button, chips, choices, name, some } from "../parts/bits.js";
import { PAGE_ROWS, table } from "../parts/table.js";

const KINDS = { "": "All", image: "Images", model: "Models", share: "Shares", file: "Files" };

/** @type {import("../parts/table.js").Table<Api.Item>} */
const CONTENT = {
  noun: "result",
  advice: "Whatever a host downloads or preheats appears here.",
  key: (item) => item.name,
  columns: [
    ["Name", nameOf, "wide"],
    ["Kind", marksOf],
    ["Size", (item) => [size(item.bytes), item.files > 1 && h("small", null, count(item.files, "file"))], "number"],
    ["Held by", holdersOf],
    ["Last used", (item) => ago(item.last_used_unix_ms), "number"],
    ["", buttonsOf, "buttons"],
  ],
};

/** @type {Page} */
export const content = {
  title: "Content",
  refreshMs: 15_000,
  searchHint: "Image, model or URL",
  actions: () => [
    choices(KINDS, parameter("kind"), (kind) => linkWith({ kind, after: "", within: "" })),
    button("Preheat", () => startJob("Preheat"), "primary"),
  ],
  async load() {
    const asked = Object.fromEntries(["search", "kind", "within", "host", "after"].map((key) => [key, parameter(key)]));
    const found = await read("cluster/content", { ...asked, limit: PAGE_ROWS });
    const scope = [asked.within && `in ${asked.within}`, asked.host && `on ${asked.host}`].filter(Boolean).join(", ");
    const hidden = found.private;
    return [
      scope !== "" &&
        h(
          "p.split",
          null,
          h("b", null, `Only ${scope}`),
          h(
            "span.pages",
            null,
            asked.within !== "" && button("Block", () => block(asked.within), "quiet"),
            h("a", { href: "#content" }, "Show all"),
          ),
        ),
      table(CONTENT, found.content, { next: found.next }),
      hidden.files > 0 &&
        h("small", null, `A token shows ${count(hidden.files, "private file")} with ${size(hidden.bytes)}.`),
    ];
  },
};

/** @param {Api.Item} item */
function nameOf(item) {
  const href = linkTo("content", { within: item.name, host: parameter("host") });
  return item.files > 1 ? h("a", { href }, name(item.name)) : name(item.name);
}

/** @param {Api.Item} item */
function marksOf({ name: url, kind, is_private, is_pinned }) {
  const shown = kind === "model" && url.includes("://datasets/") ? "dataset" : kind;
  return chips([shown, is_private ? "private" : "", is_pinned ? "pinned" : ""].filter(Boolean));
}

/** @param {Api.Item} item */
function holdersOf({ holders, partial, uncounted, unknown_version }) {
  const parts = [holders.count > 0 && some(holders), partial.count > 0 && `partly ${some(partial)}`];
  if (uncounted) parts.push(`some or all ${some(uncounted)}`);
  if (unknown_version) parts.push(`unknown version ${some(unknown_version)}`);
  // No host has all of a model or folder that was pinned or downloaded with filters.
  const others = partial.count + (uncounted?.count ?? 0) + (unknown_version?.count ?? 0);
  const total = holders.count > 0 ? count(holders.count, "host") : `${count(others, "host")} in part`;
  return [total, h("small", null, parts.filter(Boolean).join("; "))];
}

/**
 * The parts of an image have no names that a job takes.
 * @param {Api.Item} item
 */
function buttonsOf(item) {
  const isUrl = item.name.includes("://");
  if (!isUrl && parameter("within")) return false;
  return [
    button("Pin", () => startJob("Pin", item.name), "quiet"),
    button("Remove", () => remove(item.name), "quiet"),
    button("Block", () => block(item.name), "quiet"),
  ];
}

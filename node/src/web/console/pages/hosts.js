// The cluster's hosts, those with a problem first.

import { linkTo, parameter } from "../address.js";
import { ago, read } from "../api.js";
import { h } from "../dom.js";
import { count, duration, rate, size } from "../format.js";
import { chips, meter, state } from "../parts/bits.js";
import { numbered, offset, PAGE_ROWS, table } from "../parts/table.js";

/** @type {import("../parts/table.js").Table<Api.Host>} */
const HOSTS = {
  noun: "host",
  advice: "The list has become shorter.",
  key: (host) => host.peer,
  columns: [
    ["Host", (host) => [h("b", null, host.name), h("small", null, host.address)], "wide"],
    ["State", stateOf],
    ["Zone and labels", placeOf],
    ["Version", (host) => host.version ?? "–"],
    ["Cache", cacheOf],
    ["Receives", ({ load }) => (load ? rate(load.rates.from_peers + load.rates.from_source) : "–"), "number"],
    ["Sends", ({ load }) => (load ? rate(load.rates.to_peers) : "–"), "number"],
  ],
};

/** @type {Page} */
export const hosts = {
  title: "Hosts",
  refreshMs: 4000,
  searchHint: "Name, zone, label or state",
  async load() {
    const found = await read("cluster/hosts", { search: parameter("search"), offset: offset(), limit: PAGE_ROWS });
    return table(HOSTS, found.hosts, numbered(found.total, "host"));
  },
};

/** @param {Api.Host} host */
function stateOf({ state: word, load, down_since_unix_ms: downSince }) {
  if (!load)
    return [state(word === "down" ? "bad" : "warning", word), downSince && h("small", null, `lost ${ago(downSince)}`)];
  const label = load.problems > 0 ? state("warning", count(load.problems, "problem")) : state("good", word);
  return [label, h("small", null, `up ${duration(load.uptime_seconds)}`)];
}

/** @param {Api.Host} host */
function placeOf({ zone, labels }) {
  const words = [zone, ...Object.entries(labels).map((pair) => pair.join("="))].filter(Boolean);
  return words.length > 0 ? chips(words) : "–";
}

/** @param {Api.Host} host */
function cacheOf({ name, load }) {
  if (!load) return "–";
  const { bytes, limit } = load.cache;
  return [h("a", { href: linkTo("content", { host: name }) }, `${size(bytes)} of ${size(limit)}`), meter(bytes, limit)];
}

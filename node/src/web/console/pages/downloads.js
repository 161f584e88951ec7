// Running and recent downloads, and why one of them is as fast as it is.

import { linkTo, linkWith, parameter } from "../address.js";
import { ago, read } from "../api.js";
import { h } from "../dom.js";
import { clock, count, number, rate, sentence, size } from "../format.js";
import { choices, meter, only, originBar, prose, total } from "../parts/bits.js";
import { byName, downloadWithMap, filesOf, nameOf, progressOf, stateOf, waitOf } from "../parts/download.js";
import { PAGE_ROWS, table } from "../parts/table.js";

/** @import { Table } from "../parts/table.js" */

const STATES = { "": "All", running: "Running", failed: "Failed", done: "Done" };

/** @type {Table<Progress>["columns"]} */
const PROGRESS = [
  ["State", stateOf],
  ["Progress", (it) => [progressOf(it), meter(it.done_bytes, it.wanted_bytes)]],
  ["From the source", (it) => [size(only(it.bytes, "from_source")), originBar(it.bytes)]],
  ["Rate", (it) => (it.state === "running" ? rate(total(it.rates)) : "–"), "number"],
];

/** @type {Table<Api.Download>} */
const DOWNLOADS = {
  noun: "download",
  advice: "Each host remembers its latest downloads while it runs.",
  key: (download) => download.id,
  columns: [
    ["Name", (it) => [h("a", { href: linkTo("downloads", { id: it.id }) }, nameOf(it)), remark(it)], "wide"],
    ...PROGRESS,
    ["Hosts", ({ hosts }) => hosts.running + hosts.done + hosts.failed, "number"],
    ["Began", (it) => (it.began_unix_ms === null ? "–" : ago(it.began_unix_ms)), "number"],
  ],
};

/** @type {Table<Api.Download>} */
const FILES = { ...DOWNLOADS, noun: "file", advice: "Each host remembers the latest files while it runs." };

/** @type {Table<Api.Run>} */
const HOSTS = {
  noun: "host",
  advice: "No host has any of it.",
  key: (host) => host.name,
  columns: [
    ["Host", (host) => [h("b", null, host.name), doneFiles(host), host.errors.map(errorLine)], "wide"],
    ...PROGRESS,
    ["Waits for", (host) => waitOf(host) ?? "–"],
  ],
};

/** @type {Page} */
export const downloads = {
  title: "Downloads",
  refreshMs: 2000,
  searchHint: "Image, model or URL",
  actions: () => [choices(STATES, parameter("id") ? null : parameter("state"), (state) => linkWith({ state, id: "" }))],
  load: () => (parameter("id") ? loadOne(parameter("id")) : loadAll()),
};

async function loadAll() {
  const found = await read("cluster/downloads", {
    search: parameter("search"),
    state: parameter("state"),
    limit: PAGE_ROWS,
  });
  const note = count(found.downloads.length, "download") + (found.more ? "; search to find others" : "");
  return [
    table(DOWNLOADS, found.downloads, { note }),
    found.private > 0 && h("small", null, "A token shows the private downloads that are running."),
  ];
}

/** @param {string} id */
async function loadOne(id) {
  const detail = await read(`cluster/downloads/${encodeURIComponent(id)}`);
  const { hosts, host_count } = detail;
  const note = (hosts.length < host_count ? `${hosts.length} of ` : "") + count(host_count, "host");
  const files = detail.download.has_files && (await loadFiles(detail.download.id));
  return [h("section.card", null, downloadWithMap(detail, hosts.length)), table(HOSTS, byName(hosts), { note }), files];
}

/** @param {string} within */
async function loadFiles(within) {
  const found = await read("cluster/downloads", { within, search: parameter("search"), limit: PAGE_ROWS });
  const note = count(found.downloads.length, "file") + (found.more ? "; search to find others" : "");
  return table(FILES, found.downloads, { note });
}

/** @param {Api.Run} host */
function doneFiles({ done_files = 0, wanted_files, is_growing }) {
  return (
    !!wanted_files && h("small", null, `${number(done_files)} of ${number(wanted_files)}${is_growing ? "+" : ""} files`)
  );
}

/** @param {Api.Download} download */
function remark(download) {
  const { error, explanation, state } = download;
  if (error) return h("small.problem", null, prose(error));
  const words = [filesOf(download), state === "running" && sentence(explanation)].filter(Boolean).join(" · ");
  return words !== "" && h("small", null, prose(words));
}

/** @param {Api.Trouble} error */
function errorLine({ unix_ms, text }) {
  return h("small.problem", null, `${clock(unix_ms)} `, prose(text));
}

// One download over all hosts: its progress, what limits it, and the map of who has which blocks.

import { h } from "../dom.js";
import { count, number, percent, rate, sentence, size } from "../format.js";
import { legend, name, only, origins, prose, state, total } from "./bits.js";

/** The digit of a cell that a host has all of. */
const FULL = 9;
const MAX_CELLS = 48;

/** @type {Record<string, import("./bits.js").Tone>} */
const TONES = { running: "busy", copying: "busy", done: "good", holds: "good", failed: "bad" };
/** @type {Record<string, string>} */
const WAITS = { source: "the source", limit: "a rate limit", lease: "a lease", room: "room in the cache" };

/** @param {Progress} progress */
export function stateOf(progress) {
  return state(TONES[progress.state] ?? "plain", progress.state);
}

/** @param {Api.Download} download */
export function nameOf({ name: text, part }) {
  return name(part ? `${text} (${part})` : text);
}

/** @param {Api.Run} host */
export function waitOf({ waiting_for: reason }) {
  return reason && (WAITS[reason] ?? reason);
}

/**
 * The node's order changes with the hosts' states, which would make rows jump.
 * @param {Api.Run[]} hosts
 */
export function byName(hosts) {
  return hosts.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/**
 * Such as "42 %", or the bytes so far while the length is unknown or grows.
 * @param {Progress} progress
 */
export function progressOf({ done_bytes, wanted_bytes, is_growing }) {
  return wanted_bytes > 0 && !is_growing ? percent(done_bytes, wanted_bytes) : size(done_bytes);
}

/**
 * Such as "3,601 files", or "952+ files" while the total grows.
 * @param {Api.Download} download
 */
export function filesOf({ files, is_growing }) {
  return files ? (is_growing ? `${number(files)}+ files` : count(files, "file")) : "";
}

/**
 * @param {Api.Explained} detail
 * @param {number} maxHosts
 */
export function downloadWithMap({ download, copies, host_count, hosts }, maxHosts) {
  const isRunning = download.state === "running";
  const facts = [
    filesOf(download),
    download.length !== null && size(download.length),
    count(host_count, "host"),
    isRunning && rate(total(download.rates)),
    download.bytes.from_parent > 0 && `${size(download.bytes.from_parent)} from the parent cluster`,
    `${size(only(download.bytes, "from_source"))} from the source`,
  ];
  const shown = origins(download.bytes.from_parent);
  const rows = byName(hosts.slice(0, maxHosts)).map((host) => {
    const { tone } = shown.reduce((most, it) => (only(host.bytes, it.key) >= only(host.bytes, most.key) ? it : most));
    const fills = Array.from(host.map, (digit) => Number(digit) / FULL);
    return row(
      host.name,
      host.state === "failed" ? "bad" : total(host.bytes) > 0 ? tone : "plain",
      fills,
      host.state === "failed" ? "failed" : progressOf(host),
    );
  });
  const average = copies.map((held) => held / host_count);
  return h(
    "div.download",
    { "data-key": download.id },
    h("div.split", null, nameOf(download), stateOf(download)),
    h("p.dim", null, facts.filter(Boolean).join(" · ")),
    h(
      "div.map",
      { style: `--rows: ${rows.length}` },
      rows,
      host_count > rows.length && row(`all ${host_count}`, "plain", average, progressOf(download)),
    ),
    legend(shown, (origin) => `Mostly from ${origin.words}`),
    download.explanation !== "" && h("p.explanation", null, prose(sentence(download.explanation))),
    download.error && h("p.problem", null, prose(download.error)),
  );
}

/**
 * @param {string} title
 * @param {string} tone
 * @param {number[]} fills How much of each slice of the file is there, from 0 to 1.
 * @param {string} progress
 */
function row(title, tone, fills, progress) {
  const width = Math.max(1, Math.ceil(fills.length / MAX_CELLS));
  const cells = Array.from({ length: Math.ceil(fills.length / width) || MAX_CELLS }, (_, index) => {
    const slices = fills.slice(index * width, (index + 1) * width);
    const fill = slices.reduce((sum, it) => sum + it / slices.length, 0);
    return h("i", { style: `--fill: ${Math.round(100 * fill)}%` });
  });
  const blocks = h(`span.cells.${tone}`, { "aria-hidden": "true" }, cells);
  return h("div", null, h("span", null, title), blocks, h("span.number.dim", null, progress));
}

// The changes that this host has accepted, and the attempts that it has refused.

import { read } from "../api.js";
import { h } from "../dom.js";
import { moment } from "../format.js";
import { prose, state } from "../parts/bits.js";
import { searchedTable } from "../parts/table.js";

/** @type {import("../parts/table.js").Table<Api.AuditLine>} */
const LINES = {
  noun: "event",
  advice: "Nobody has changed anything yet.",
  key: (line) => String(line.unix_ms),
  columns: [
    ["What", (line) => [line.what, line.refused && h("small.problem", null, prose(line.refused))], "wide"],
    ["Outcome", (line) => state(line.refused ? "bad" : "good", outcome(line))],
    ["Who", (line) => [line.who, h("small", null, line.via)]],
    ["When", (line) => moment(line.unix_ms)],
  ],
};

/** @type {Page} */
export const audit = {
  title: "Audit",
  needsToken: true,
  refreshMs: 15_000,
  searchHint: "Action, user or host",
  async load() {
    const lines = (await read("audit")).toReversed();
    return searchedTable(LINES, lines, (line) => [line.what, line.who, line.via, outcome(line)]);
  },
};

/** @param {Api.AuditLine} line */
function outcome(line) {
  return line.refused ? "refused" : "done";
}

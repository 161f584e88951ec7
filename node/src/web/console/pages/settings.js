// The cluster's settings, and what it blocks.

import { block, set, unblock, unset } from "../actions.js";
import { read, withHosts } from "../api.js";
import { h } from "../dom.js";
import { moment } from "../format.js";
import { button, name } from "../parts/bits.js";
import { searchedTable } from "../parts/table.js";

/** @type {import("../parts/table.js").Table<Api.SettingView>} */
const SETTINGS = {
  noun: "setting",
  advice: "Each host follows its own configuration. Set a value here to change all of them at once.",
  key: (setting) => `${setting.key} ${setting.zone}`,
  columns: [
    ["Setting", (setting) => h("b", null, setting.key), "wide"],
    ["Value", (setting) => h("code", null, setting.value)],
    ["For", (setting) => (setting.zone ? `zone ${setting.zone}` : "all hosts")],
    [
      "",
      (setting) => [button("Change", () => set(setting), "quiet"), button("Unset", () => unset(setting), "quiet")],
      "buttons",
    ],
  ],
};

/** @type {import("../parts/table.js").Table<Api.BlockView>} */
const BLOCKS = {
  noun: "block rule",
  advice: "A block makes every host remove and refuse a file, an image or a whole source.",
  key: (blocked) => blocked.rule,
  columns: [
    ["Blocked", (blocked) => name(blocked.rule), "wide"],
    ["Reason", (blocked) => blocked.reason || "–"],
    ["Since", (blocked) => [moment(blocked.unix_ms), h("small", null, `by ${blocked.by}`)]],
    ["", (blocked) => button("Unblock", () => unblock(blocked), "quiet"), "buttons"],
  ],
};

/** @type {Page} */
export const settings = {
  title: "Settings",
  needsToken: true,
  refreshMs: 5000,
  searchHint: "Setting, value or rule",
  actions: () => [button("Block", () => block()), button("Set", () => set(), "primary")],
  async load() {
    const [values, blocks] = await Promise.all([read("settings"), read("blocks")]);
    return [
      searchedTable(SETTINGS, values, Object.values),
      searchedTable(BLOCKS, await withHosts(blocks), (blocked) => [blocked.rule, blocked.reason, blocked.by]),
    ];
  },
};

// The page of a node that cannot ask the cluster, such as one in another program. It shows what the node itself knows.

import { read } from "../api.js";
import { h } from "../dom.js";
import { count, size } from "../format.js";
import { meter, name, only, origins, state } from "../parts/bits.js";
import { health } from "../parts/health.js";
import { PAGE_ROWS, searchedTable, table } from "../parts/table.js";

/** @type {import("../parts/table.js").Table<Task>} */
const TASKS = {
  noun: "file",
  advice: "This node has downloaded nothing that is public.",
  key: (task) => task.task,
  columns: [
    ["Latest files", (task) => name(task.url || task.task), "wide"],
    ["Cached", (task) => [size(task.done), meter(task.done, task.length ?? 0)]],
    ["Waits for", (task) => task.waiting_for ?? "–"],
  ],
};

/** @type {import("../parts/table.js").Table<Peer>} */
const PEERS = {
  noun: "peer",
  advice: "This node knows no other.",
  key: (peer) => peer.peer,
  columns: [
    ["Peer", (peer) => h("b", null, peer.addrs[0] ?? peer.peer), "wide"],
    [
      "State",
      (peer) => (peer.isolated ? state("bad", "isolated") : state(peer.state === "alive" ? "good" : "bad", peer.state)),
    ],
    ["Received", (peer) => size(peer.bytes_down), "number"],
    ["Sent", (peer) => size(peer.bytes_up), "number"],
  ],
};

export async function loadLoneNode() {
  const [status, tasks, peers] = await Promise.all([
    read("status"),
    read("tasks", { newest: PAGE_ROWS }),
    read("peers"),
  ]);
  const problems = status.warnings.map((warning) => ({ ...warning, severity: "warning" }));
  const bytes = { from_parent: 0, ...status };
  const members = status.ready ? count(status.members, "member") : "Looking for the cluster";
  const subtitle = `${members}. This page shows one node; that of a \`dfnode run\` shows all.`;
  return [
    health(
      problems,
      subtitle,
      origins(bytes.from_parent).map(({ key, words }) => [`From ${words}`, size(only(bytes, key))]),
    ),
    table(TASKS, tasks),
    searchedTable(PEERS, peers, (peer) => peer.addrs),
  ];
}

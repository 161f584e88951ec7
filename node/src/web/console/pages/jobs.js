// The cluster's preheats and pins.

import { endJob, startJob } from "../actions.js";
import { read, withHosts } from "../api.js";
import { h } from "../dom.js";
import { count, duration, moment, size } from "../format.js";
import { button, meter, name, prose, state } from "../parts/bits.js";
import { searchedTable } from "../parts/table.js";

/** @type {Record<string, import("../parts/bits.js").Tone>} */
const TONES = { running: "busy", ready: "good", short: "warning", lost: "bad", failed: "bad" };
/** How many hosts with a problem a job names. */
const MAX_NAMED = 3;

/** @type {import("../parts/table.js").Table<Api.JobView>} */
const JOBS = {
  noun: "job",
  advice: "A preheat brings an image, a model or a file to hosts before they need it. A pin keeps it there.",
  key: (job) => String(job.id),
  columns: [
    [
      "Content",
      (job) => [
        job.names.map(name),
        job.filters !== undefined && h("small", null, job.filters),
        h("small", null, `${job.pin ? "Pin" : "Preheat"} on ${job.place}`),
        notes(job),
      ],
      "wide",
    ],
    ["State", (job) => state(TONES[job.state] ?? "plain", job.state)],
    ["Hosts ready", (job) => [`${job.ready} of ${job.wanted}`, meter(job.done_bytes, job.bytes * job.wanted)]],
    ["Size", (job) => [size(job.bytes), h("small", null, count(job.files, "file"))], "number"],
    ["Started", (job) => [moment(job.created_unix_ms), h("small", null, `by ${job.by}`)]],
    ["", (job) => isActive(job) && button(job.pin ? "Unpin" : "Cancel", () => endJob(job), "quiet"), "buttons"],
  ],
};

/** @type {Page} */
export const jobs = {
  title: "Jobs",
  needsToken: true,
  refreshMs: 3000,
  searchHint: "Name, state or user",
  actions: () => [button("Pin", () => startJob("Pin")), button("Preheat", () => startJob("Preheat"), "primary")],
  async load() {
    const all = (await withHosts(await read("jobs"))).toSorted((a, b) => b.created_unix_ms - a.created_unix_ms);
    const texts = (/** @type {Api.JobView} */ job) => [
      job.id,
      ...job.names,
      job.filters ?? "",
      job.state,
      job.by,
      job.pin ? "pin" : "preheat",
    ];
    return searchedTable(JOBS, all, texts);
  },
};

/** @param {Api.JobView} job */
function isActive(job) {
  return job.pin ? job.state !== "cancelled" : job.state === "running";
}

/** @param {Api.JobView} job */
function notes({ error, forecast, hosts }) {
  const troubled = hosts.filter((host) => host.problem).slice(0, MAX_NAMED);
  const problems = [error ?? [], troubled.map((host) => `${host.name} ${host.problem}`)].flat();
  const limit = forecast?.limit === "the source" ? "the transfer from the source" : forecast?.limit;
  const start = forecast?.seconds ? `All ready in about ${duration(forecast.seconds)}; the` : "The";
  return [
    forecast && h("small", null, `${start} limit is ${limit}`),
    ...problems.map((problem) => h("small.problem", null, prose(problem))),
  ];
}

// The first screen: whether it works, what it has saved, where the bytes come from, and what runs.

import { linkTo, linkWith, parameter } from "../address.js";
import { Refusal, read } from "../api.js";
import { h } from "../dom.js";
import { count, date, number, percent, rate, size, sizeParts } from "../format.js";
import { choices, empty, legend, meter, only, originBar, origins, total } from "../parts/bits.js";
import { chart } from "../parts/chart.js";
import { downloadWithMap, nameOf, progressOf, stateOf } from "../parts/download.js";
import { health } from "../parts/health.js";

const SPANS = { "": "5 min", hour: "Hour", day: "Day", month: "Month" };
const MAP_HOSTS = 8;
/** How many further downloads fit below a map of that many hosts, and below a smaller one. */
const OTHERS = { belowFullMap: 3, otherwise: 5 };

/** The map stays with a download while that runs. */
let followed = "";

/** @type {Page} */
export const overview = {
  title: "Overview",
  refreshMs: 2000,
  async load() {
    const cluster = await read("cluster", { span: parameter("span") });
    const { hosts, cache, savings, downloads } = cluster;
    const running = downloads.find((it) => it.id === followed && it.state === "running");
    followed = (running ?? downloads[0])?.id ?? "";
    const detail = followed ? await read(`cluster/downloads/${followed}`).catch(unlessForgotten) : undefined;
    const files = runningFiles(cluster);
    const shown = origins(...cluster.traffic.from_parent);
    const since = savings.since_unix_ms ? `Since ${date(savings.since_unix_ms)}` : "In all";
    return [
      health(cluster.problems, `${number(hosts.alive)} of ${count(hosts.total, "host")} up`, [
        ["Downloads", number(files.count) + (files.isAll ? "" : "+")],
        ["Traffic", rate(total(cluster.rates))],
        ["Cached", `${size(cache.bytes)} of ${size(cache.limit)}`],
      ]),
      h(
        "div.overview",
        null,
        h(
          "section.card.savings",
          { "aria-label": "Savings" },
          saving("Saved today", "Since midnight UTC", savings.today),
          saving("This week", "The last seven days", savings.week),
          saving("In all", since, savings.total),
        ),
        h(
          "section.card.traffic",
          null,
          h(
            "div.split",
            null,
            h("h2", null, "Traffic by origin"),
            choices(SPANS, parameter("span"), (span) => linkWith({ span })),
          ),
          chart(cluster.traffic),
          legend(shown, (origin) => [origin.title, h("b", null, rate(only(cluster.rates, origin.key)))]),
        ),
        activity(cluster, detail),
      ),
    ];
  },
};

/**
 * The running downloads as the lists have them, one for each file. `running` counts a file once for each host.
 * @param {Api.Overview} cluster
 */
function runningFiles({ downloads, running }) {
  const listed = downloads.filter((it) => it.state === "running");
  const runs = listed.reduce((sum, it) => sum + it.hosts.running, 0);
  return { count: Math.max(listed.length, Math.min(running, 1)), isAll: runs >= running || running === 1 };
}

/** @param {Api.Overview} cluster */
function runningTitle(cluster) {
  const files = runningFiles(cluster);
  const title = count(files.count, "running download");
  if (!files.isAll) return `At least ${title}`;
  return files.count === 1 ? `${title} on ${count(cluster.running, "host")}` : title;
}

/** @param {unknown} error */
function unlessForgotten(error) {
  if (error instanceof Refusal && error.status === 404) return undefined;
  throw error;
}

/**
 * @param {string} title
 * @param {string} period
 * @param {Api.Saving} saving
 */
function saving(title, period, { delivered, from_source, from_parent, across_zones, saved }) {
  const [amount, unit] = sizeParts(saved);
  const direct = from_source - from_parent;
  const spared = Math.max(0, delivered - direct);
  const parent = from_parent > 0 ? `${size(from_parent)} from the parent cluster, ` : "";
  const label = `${size(delivered)} delivered to clients, ${parent}${size(direct)} downloaded from sources`;
  const crossed = across_zones > 0 ? `; ${size(across_zones)} between zones` : "";
  const bar = originBar({ from_source, from_parent, from_peers: saved, from_cache: 0 }, label);
  return h(
    "div",
    { title: period },
    h("h2", null, title),
    h("p.figure", null, amount, h("span", null, `\u00a0${unit}`)),
    h(
      "div",
      null,
      bar,
      h("small", null, delivered > 0 ? `${percent(spared, delivered)} less from sources` : "No downloads", crossed),
    ),
  );
}

/**
 * @param {Api.Overview} cluster
 * @param {Api.Explained | undefined} detail
 */
function activity(cluster, detail) {
  const { downloads, running, private: hidden } = cluster;
  const room = detail && detail.hosts.length >= MAP_HOSTS ? OTHERS.belowFullMap : OTHERS.otherwise;
  const rest = downloads.filter((it) => it.id !== detail?.download.id);
  const others = rest.slice(0, room);
  const unlisted = rest.slice(room).filter((it) => it.state === "running").length;
  const title = running > 0 ? runningTitle(cluster) : detail ? "Latest download" : "Downloads";
  const links = h(
    "span.pages",
    null,
    detail && h("a", { href: linkTo("downloads", { id: detail.download.id }) }, "Details"),
    h("a", { href: "#downloads" }, "All"),
  );
  return h(
    "section.card.activity",
    null,
    h("div.split", null, h("h2", null, title), links),
    detail
      ? downloadWithMap(detail, MAP_HOSTS)
      : empty("blocks", "No download to show", "Run `dfnode get URL` on some hosts, and watch the blocks spread here."),
    others.length > 0 && h("div.others", null, others.map(other)),
    unlisted > 0 && h("a", { href: linkTo("downloads", { state: "running" }) }, `and ${number(unlisted)} more`),
    hidden > 0 && h("small", null, "A token shows the private downloads that are running."),
  );
}

/** @param {Api.Download} download */
function other(download) {
  const progress = h("span.number.dim", null, progressOf(download), meter(download.done_bytes, download.wanted_bytes));
  const href = linkTo("downloads", { id: download.id });
  return h(
    "a.split",
    { href, "data-key": download.id },
    nameOf(download),
    download.state === "running" ? progress : stateOf(download),
  );
}

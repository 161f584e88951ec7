// Whether the cluster works, and what to do about each problem.

import { linkTo, linkWith, parameter } from "../address.js";
import { ago } from "../api.js";
import { h } from "../dom.js";
import { count, sentence } from "../format.js";
import { icon, prose, some } from "./bits.js";

/** The first screen has room for this many. */
const FIRST_PROBLEMS = 3;

/**
 * @param {Problem[]} problems The worst first.
 * @param {string} subtitle
 * @param {[title: string, value: string][]} facts
 */
export function health(problems, subtitle, facts) {
  const tone = problems[0] ? toneOf(problems[0]) : "good";
  const isOpen = parameter("problems") === "all";
  const shown = isOpen ? problems : problems.slice(0, FIRST_PROBLEMS);
  const more = h(
    "a",
    { href: linkWith({ problems: isOpen ? "" : "all" }) },
    isOpen ? "Show fewer" : `Show all ${problems.length}`,
  );
  const title = problems.length > 0 ? count(problems.length, "problem") : "Everything works";
  const figures = facts.map(([title, value]) => h("div", null, h("dt", null, title), h("dd", null, value)));
  return h(
    `section.card.health.${tone}`,
    null,
    h(
      "div.verdict",
      null,
      h("span.sign", null, icon(tone === "good" ? "good" : "warning")),
      h("div", null, h("h1", null, title), h("p.dim", null, prose(subtitle))),
      h("dl", null, figures),
    ),
    shown.length > 0 && h("ul", null, shown.map(item)),
    problems.length > FIRST_PROBLEMS && h("p.pages", null, more),
  );
}

/** @param {Problem} problem */
function toneOf({ severity }) {
  return severity === "error" ? "bad" : "warning";
}

/** @param {Problem} problem */
function item(problem) {
  const { hosts, since_unix_ms, download } = problem;
  const isNamed = !hosts?.count || problem.problem.includes(hosts.names[0] ?? "");
  const notes = [hosts && !isNamed && `on ${some(hosts)}`, since_unix_ms && `began ${ago(since_unix_ms)}`];
  return h(
    `li.${toneOf(problem)}`,
    null,
    h("div", null, h("b", null, prose(problem.problem)), h("p.dim", null, prose(sentence(problem.remedy)))),
    h(
      "small",
      null,
      notes.filter(Boolean).join(" · "),
      download && [" · ", h("a", { href: linkTo("downloads", { id: download }) }, "See why")],
    ),
  );
}

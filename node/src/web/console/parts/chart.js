// The bytes of each step of time as a column, divided by origin.

import { h } from "../dom.js";
import { rate, size } from "../format.js";
import { only, origins } from "./bits.js";

const DAY_SECONDS = 86_400;
/** Up to this step the chart shows rates, and above it amounts. */
const MAX_RATE_STEP_SECONDS = 60;
/** Where the axes have labels, from 0 to 1. */
const MARKS = [0, 0.25, 0.5, 0.75, 1];

/** @param {Api.Traffic} traffic */
export function chart(traffic) {
  const seconds = traffic.step_seconds;
  const [divisor, format] = seconds <= MAX_RATE_STEP_SECONDS ? [seconds, rate] : [1, size];
  const shown = origins(...traffic.from_parent);
  const steps = traffic.from_source.map((from_source, step) => {
    const bytes = {
      from_source,
      from_parent: traffic.from_parent[step] ?? 0,
      from_peers: traffic.from_peers[step] ?? 0,
      from_cache: traffic.from_cache[step] ?? 0,
    };
    return shown.map(({ key }) => only(bytes, key) / divisor);
  });
  const peak = Math.max(0, ...steps.map((values) => values.reduce((sum, value) => sum + value)));
  const top = roundUp(peak);
  const timeOf = (/** @type {number} */ step) => time(traffic.start_unix_ms + step * seconds * 1000, seconds);
  const columns = steps.map((values, step) => {
    const tip = [timeOf(step), ...shown.map(({ title }, index) => `${title}: ${format(values[index] ?? 0)}`)];
    const parts = values.map(
      (value, index) => value > 0 && h(`i.${shown[index]?.tone}`, { style: `height: ${(100 * value) / top}%` }),
    );
    return h(step < steps.length / 2 ? "div.early" : "div", { "data-tip": tip.join("\n") }, parts);
  });
  const levels = MARKS.map((mark) => h("span", null, mark ? format(mark * top) : "0"));
  const times = MARKS.map((mark) => h("span", null, mark < 1 ? timeOf(mark * steps.length) : "now"));
  return h(
    "div.chart",
    { role: "img", "aria-label": `Traffic by origin since ${timeOf(0)}, with a peak of ${format(peak)}` },
    h("div.levels", null, levels),
    h("div.columns", null, columns),
    h("div.times", null, times),
  );
}

/**
 * A number above `peak` whose quarters are round in binary units.
 * @param {number} peak
 */
function roundUp(peak) {
  const least = Math.max(peak, 4096) / 4;
  const unit = 1024 ** Math.floor(Math.log2(4 * least) / 10);
  const decade = unit * 10 ** Math.floor(Math.log10(least / unit));
  const factor = [1, 1.5, 2, 2.5, 3, 4, 5, 6, 8].find((it) => it * decade >= least) ?? 10;
  return 4 * factor * decade;
}

/**
 * The nodes count days in UTC.
 * @param {number} unixMs
 * @param {number} stepSeconds
 */
function time(unixMs, stepSeconds) {
  const date = new Date(unixMs);
  if (stepSeconds >= DAY_SECONDS)
    return date.toLocaleDateString("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });
  return date.toLocaleTimeString("en-GB", { timeStyle: "short" });
}

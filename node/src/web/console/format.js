// Numbers and times as people read them, in the units of the command line.

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
/** @type {[string, number][]} */
const TIME_UNITS = [
  ["d", 86_400],
  ["h", 3600],
  ["min", 60],
];

/**
 * A size's number and its unit.
 * @param {number} bytes
 * @returns {[string, string]}
 */
export function sizeParts(bytes) {
  let [amount, unit] = [bytes, 0];
  while (amount >= 999.5 && unit < BYTE_UNITS.length - 1) [amount, unit] = [amount / 1024, unit + 1];
  const rounded = unit === 0 ? Math.round(amount) : Number(amount.toPrecision(amount < 1 ? 2 : 3));
  return [String(rounded), BYTE_UNITS[unit] ?? ""];
}

/** @param {number} bytes */
export function size(bytes) {
  return sizeParts(bytes).join("\u00a0");
}

/** @param {number} bytesPerSecond */
export function rate(bytesPerSecond) {
  return `${size(bytesPerSecond)}/s`;
}

/**
 * It rounds down, so that 100 % means all.
 * @param {number} part
 * @param {number} whole
 */
export function percent(part, whole) {
  return `${Math.floor(100 * share(part, whole))}\u00a0%`;
}

/**
 * A number from 0 to 1.
 * @param {number} part
 * @param {number} whole
 */
export function share(part, whole) {
  return whole > 0 ? Math.min(1, Math.max(0, part / whole)) : 0;
}

/** @param {number} amount */
export function number(amount) {
  return amount.toLocaleString("en");
}

/**
 * Such as "1 host" or "10,000 files".
 * @param {number} amount
 * @param {string} noun
 */
export function count(amount, noun) {
  return `${number(amount)} ${noun}${amount === 1 ? "" : "s"}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const [unit, length] = TIME_UNITS.find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${Math.max(0, Math.round(seconds / length))}\u00a0${unit}`;
}

/** @param {number} unixMs */
export function moment(unixMs) {
  return new Date(unixMs).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
}

/** @param {number} unixMs */
export function date(unixMs) {
  return new Date(unixMs).toLocaleDateString("en-GB", { dateStyle: "medium" });
}

/** @param {number} unixMs */
export function clock(unixMs) {
  return new Date(unixMs).toLocaleTimeString("en-GB");
}

/**
 * A clause as a sentence. A host's name at its start keeps its spelling.
 * @param {string} text
 */
export function sentence(text) {
  return text.replace(/^[a-z](?=[a-z]*,? )/, (first) => first.toUpperCase()) + (/(^|[.?])$/.test(text) ? "" : ".");
}

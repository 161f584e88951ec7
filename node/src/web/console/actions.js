// What a user with a token can do. The node checks the role of each request.

import { isSignedIn, signIn, write } from "./api.js";
import { ask } from "./parts/dialog.js";

/** @import { Form } from "./parts/dialog.js" */

/** @param {() => unknown} [next] */
export function askForToken(next) {
  ask(
    {
      title: "Sign in",
      text: "`dfnode access grant NAME --role operator` prints a token; a viewer's only shows. This tab keeps it until you close it.",
      verb: "Sign in",
      fields: [{ name: "token", label: "Token", example: "dfnode_secret_…", isRequired: true, isSecret: true }],
      submit: (value) => signIn(value("token")).then(() => "signed in"),
    },
    next,
  );
}

/**
 * @param {"Preheat" | "Pin"} verb
 * @param {string} [name]
 */
export function startJob(verb, name = "") {
  const pin = verb === "Pin";
  change({
    title: verb,
    text: `${pin ? "Hosts keep it until you unpin it." : "Hosts fetch it before it is needed."} Only this host reads the source, which its \`--api-upstream\` must name.`,
    verb,
    fields: [
      { name: "name", label: "Image or URL", value: name, example: "registry.example/app:1", isRequired: true },
      { name: "hosts", label: "Hosts", example: `${pin ? "3" : "all"}, a number, or names` },
      { name: "labels", label: "Only with labels", example: "gpu=h100", isShort: true },
      { name: "zone", label: "Only in zone", isShort: true },
      { name: "username", label: "User at the source", isShort: true },
      { name: "password", label: "Password", isSecret: true, isShort: true },
    ],
    async submit(value) {
      const given = ["hosts", "zone", "username", "password"].filter(value).map((key) => [key, value(key)]);
      const request = { names: [value("name")], pin, labels: labelsOf(value("labels")), ...Object.fromEntries(given) };
      const job = /** @type {Api.JobView} */ (await write("POST", "jobs", request));
      location.hash = "jobs";
      return `started job ${job.id} on ${job.place}`;
    },
  });
}

/** @param {Api.JobView} job */
export function endJob(job) {
  const verb = job.pin ? "Unpin" : "Cancel job";
  const text = `The files of ${job.names.join(", ")} stay in the caches until they are evicted.`;
  change({ title: verb, text, verb, fields: [], submit: () => written("DELETE", `jobs/${job.id}`) });
}

/** @param {string} [rule] */
export function block(rule = "") {
  change({
    title: "Block",
    text: "Every host removes it, ends its downloads and refuses it, until you unblock it. Users and engines keep their own copies, and can still reach the source by themselves.",
    verb: "Block",
    fields: [
      { name: "rule", label: "Image, model, URL, digest or source", value: rule, isRequired: true },
      { name: "reason", label: "What callers are told", example: "it holds a password" },
    ],
    submit: (value) => written("POST", "blocks", { rule: value("rule"), reason: value("reason") }),
  });
}

/** @param {string} name */
export function remove(name) {
  change({
    title: "Remove",
    text: `Every host removes ${name} from its cache, except the files that are pinned or that other content needs.`,
    verb: "Remove",
    fields: [],
    async submit() {
      const { notes } = /** @type {{notes: string[]}} */ (await write("POST", "removals", { name }));
      return notes.join("; ");
    },
  });
}

/** @param {Api.BlockView} blocked */
export function unblock({ rule }) {
  const text = `Hosts may download ${rule} again.`;
  change({ title: "Unblock", text, verb: "Unblock", fields: [], submit: () => written("DELETE", "blocks", { rule }) });
}

/** @param {Api.SettingView} [setting] */
export function set(setting) {
  change({
    title: "Set for the cluster",
    text: "It applies within seconds, on every host that does not set it itself.",
    verb: "Set",
    fields: [
      { name: "key", label: "Setting", value: setting?.key, example: "total-limit", isRequired: true, isShort: true },
      { name: "value", label: "Value", value: setting?.value, example: "100M", isRequired: true, isShort: true },
      { name: "zone", label: "Only in zone", value: setting?.zone ?? "" },
    ],
    async submit(value) {
      const request = { value: value("value"), zone: value("zone") || null };
      const reply = /** @type {Api.SettingChange} */ (await write("PUT", settingPath(value("key")), request));
      const report = [reply.what, ...reply.notes.map((note) => note.trim())].join("; ");
      if (!reply.warning) return report;
      // The dialog stays open with a warning, so that the user can read it and correct the value.
      dispatchEvent(new Event("changed"));
      throw new Error(`The value is set, with a warning: ${reply.warning} (${report})`);
    },
  });
}

/** @param {Api.SettingView} setting */
export function unset({ key, zone }) {
  const text = `The value of \`${key}\` for ${zone ? `zone ${zone}` : "all hosts"} ends.`;
  change({
    title: "Unset",
    text,
    verb: "Unset",
    fields: [],
    submit: () => written("DELETE", settingPath(key), { zone }),
  });
}

/** @param {Form} form */
function change(form) {
  if (isSignedIn()) ask(form);
  else askForToken(() => ask(form));
}

/** @param {Parameters<typeof write>} request */
async function written(...request) {
  const { what, too_old, notes = [] } = /** @type {Api.Written & {notes?: string[]}} */ (await write(...request));
  const old = too_old.length > 0 ? [`${too_old.length} of the hosts run a dfnode that is too old for this`] : [];
  return [what, ...old, ...notes].join("; ");
}

/** @param {string} key */
function settingPath(key) {
  return `settings/${encodeURIComponent(key)}`;
}

/** @param {string} text */
function labelsOf(text) {
  const pairs = text.match(/[^\s,]+/g) ?? [];
  if (pairs.some((pair) => !pair.includes("="))) throw new Error("a label is KEY=VALUE, such as `gpu=h100`");
  return Object.fromEntries(pairs.map((pair) => pair.split(/=(.*)/, 2)));
}

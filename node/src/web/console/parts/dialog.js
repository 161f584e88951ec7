// The one dialog, in which a user signs in or changes something, and the short note that follows it.

import { byId, h, show } from "../dom.js";
import { sentence } from "../format.js";
import { button, prose } from "./bits.js";

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string} [example]
 * @property {boolean} [isRequired]
 * @property {boolean} [isSecret]
 * @property {boolean} [isShort] Whether it shares its line with the next.
 */

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {string} text
 * @property {string} verb The label of the button.
 * @property {Field[]} fields
 * @property {(value: (name: string) => string) => Promise<string>} submit Returns what to tell the user.
 */

const TOAST_MS = 6000;
const dialog = /** @type {HTMLDialogElement} */ (byId("dialog"));
let toastTimer = 0;

// A closed dialog keeps no token or password.
dialog.addEventListener("close", () => dialog.open || dialog.replaceChildren());

/**
 * Shows a form until it succeeds or is closed. A success sends the event `changed` to the window.
 * @param {Form} form
 * @param {() => unknown} [next] What follows a success.
 */
export function ask({ title, text, verb, fields, submit }, next) {
  const problem = h("p.problem", { role: "alert" });
  const confirm = h("button.primary", { type: "submit" }, verb);
  const form = /** @type {HTMLFormElement} */ (
    h(
      "form",
      null,
      h("h2", { id: "dialog-title" }, title),
      h("p.dim", null, prose(text)),
      fields.map(input),
      problem,
      h("div.buttons", null, [button("Close", () => dialog.close()), confirm]),
    )
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const data = new FormData(form);
    confirm.toggleAttribute("disabled", true);
    show(problem);
    try {
      toast(await submit((name) => String(data.get(name) ?? "").trim()));
      dispatchEvent(new Event("changed"));
      // The user may have closed this form, and opened another.
      if (!form.isConnected) return;
      dialog.close();
      next?.();
    } catch (error) {
      const message = error instanceof Error ? error.message : String(error);
      if (form.isConnected) show(problem, prose(message));
      else toast(`${verb} failed: ${message}`);
    } finally {
      confirm.toggleAttribute("disabled", false);
    }
  });
  dialog.replaceChildren(form);
  dialog.showModal();
}

/** @param {string} text */
function toast(text) {
  show(byId("toast"), sentence(text));
  clearTimeout(toastTimer);
  // A long report takes longer to read.
  toastTimer = setTimeout(() => show(byId("toast")), TOAST_MS * Math.ceil(text.length / 100));
}

/** @param {Field} field */
function input({ name, label, value, example, isRequired, isSecret, isShort }) {
  const type = isSecret ? "password" : "text";
  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  const box = h("input", { name, type, value, placeholder: example, required: isRequired, ...plain });
  return h(isShort ? "label.short" : "label", null, label, box);
}

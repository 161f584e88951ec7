// Shows the page that the address names, and keeps it current while the tab is visible.

import { askForToken } from "./actions.js";
import { linkWith, pageName, parameter } from "./address.js";
import { isSignedIn, lastAsked, NoCluster, read, Silence, signOut, stored } from "./api.js";
import { byId, h, show } from "./dom.js";
import { clock, count, sentence } from "./format.js";
import { audit } from "./pages/audit.js";
import { content } from "./pages/content.js";
import { downloads } from "./pages/downloads.js";
import { hosts } from "./pages/hosts.js";
import { jobs } from "./pages/jobs.js";
import { loadLoneNode } from "./pages/lone-node.js";
import { overview } from "./pages/overview.js";
import { settings } from "./pages/settings.js";
import { button, empty, icon, state } from "./parts/bits.js";

const PAGES = Object.entries({ overview, downloads, hosts, content, jobs, settings, audit });
const RETRY_MS = 2000;
const TYPING_MS = 250;
const THEME_KEY = "dfnode-theme";

const search = /** @type {HTMLInputElement} */ (byId("search"));
let timer = 0;
/** The number of the latest load. The replies to earlier ones are dropped. */
let turn = 0;
let answeredAt = Date.now();
let isGone = false;
let isLone = false;
/** @type {Page | undefined} */
let shownPage;

function currentPage() {
  return PAGES.find(([name]) => name === pageName())?.[1] ?? overview;
}

async function refresh() {
  clearTimeout(timer);
  if (document.hidden) return;
  const [page, ownTurn] = [currentPage(), ++turn];
  const children = await load(page).catch(failure);
  if (ownTurn !== turn) return;
  isGone = children === undefined;
  if (!isGone) {
    answeredAt = Date.now();
    show(byId("page"), children);
  }
  showFrame();
  timer = setTimeout(refresh, isGone ? RETRY_MS : Math.max(page.refreshMs, lastAsked?.refresh_ms ?? 0));
}

/** @param {Page} page */
async function load(page) {
  if (page.needsToken && !isSignedIn() && !isLone) {
    // This notices a node that is gone.
    await read("status");
    const signIn = button("Sign in", () => askForToken(), "primary");
    return h(
      "section.card",
      null,
      empty("lock", "This page needs a token", "A viewer's shows it, and an operator's changes it.", signIn),
    );
  }
  try {
    const children = await (isLone ? overview : page).load();
    isLone = false;
    return children;
  } catch (error) {
    if (!(error instanceof NoCluster)) throw error;
    isLone = true;
    return loadLoneNode();
  }
}

/** @param {Error} error */
function failure(error) {
  if (error instanceof Silence) return undefined;
  return h("section.card", { role: "alert" }, empty("warning", "This cannot be shown", sentence(error.message)));
}

function showFrame() {
  const page = currentPage();
  const host = lastAsked?.host ?? location.host;
  document.title = `${isGone ? "No response" : page.title} · ${host} · dfnode`;
  document.body.classList.toggle("is-gone", isGone);
  const advice = `What you see is from ${clock(answeredAt)}. Every other node shows the same cluster.`;
  show(byId("gone"), isGone && [h("b", null, `${host} does not respond. `), advice]);
  const tabs = PAGES.map(([name, it]) => h("a", { href: `#${name}`, "aria-current": it === page && "page" }, it.title));
  show(byId("tabs"), !isLone && tabs);
  byId("keys").hidden = isLone;
  show(
    byId("tools"),
    isGone ? state("bad", "Gone") : state("good", "Live"),
    h("button.round", { type: "button", "aria-label": "Light or dark", onclick: switchTheme }, icon("theme")),
    !isLone && (isSignedIn() ? button("Sign out", leave) : button("Sign in", () => askForToken())),
  );
  byId("heading").hidden = isLone || !page.searchHint;
  search.placeholder = page.searchHint ?? "";
  show(byId("title"), page.title);
  show(byId("actions"), page.actions?.());
  const missing = lastAsked?.missing ? `; the figures lack ${count(lastAsked.missing, "host")}` : "";
  show(byId("node"), `As ${host} sees it at ${clock(answeredAt)}${missing}`);
}

function navigate() {
  if (shownPage !== currentPage()) show(byId("page"));
  shownPage = currentPage();
  search.value = parameter("search");
  showFrame();
  void refresh();
}

function leave() {
  signOut();
  // What the token has shown goes at once, even if the node is gone.
  shownPage = undefined;
  navigate();
}

function switchTheme() {
  const root = document.documentElement.dataset;
  const isDark = root.theme ? root.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  const theme = isDark ? "light" : "dark";
  root.theme = theme;
  stored(() => localStorage.setItem(THEME_KEY, theme));
}

/** @param {KeyboardEvent} event */
function shortcut(event) {
  const isTyping = event.target instanceof HTMLInputElement || document.querySelector("dialog[open]");
  if (event.key === "Escape" && event.target === search) search.blur();
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const tab = PAGES[Number(event.key) - 1];
  if (tab) location.hash = tab[0];
  if (event.key === "/" && !byId("heading").hidden) {
    event.preventDefault();
    search.focus();
  }
}

search.addEventListener("input", () => {
  history.replaceState(null, "", linkWith({ search: search.value.trim(), after: "", id: "" }));
  turn += 1;
  clearTimeout(timer);
  timer = setTimeout(refresh, TYPING_MS);
});
addEventListener("keydown", shortcut);
addEventListener("hashchange", navigate);
addEventListener("changed", refresh);
document.addEventListener("visibilitychange", refresh);
document.documentElement.dataset.theme = stored(() => localStorage.getItem(THEME_KEY)) ?? "";
navigate();

// Requests to this page's node. The token goes in a header, never in a cookie, so no other site can use it.

import { query } from "./address.js";
import { duration } from "./format.js";

/** A node that takes longer to show something counts as gone. */
const READ_TIMEOUT_MS = 8000;
const TOKEN_KEY = "dfnode-token";

/** The node has responded with an error. */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** The node has not responded. */
export class Silence extends Error {}

/** The node has no such route, because it is no daemon. */
export class NoCluster extends Error {}

/** What the node last said about itself. */
export let lastAsked = /** @type {Api.Asked | undefined} */ (undefined);
/** How far the node's clock is ahead of the browser's. */
let clockAheadMs = 0;
/** How each author is shown. The list of hosts is too long to read at each refresh. */
const authors = /** @type {Map<string, string>} */ (new Map());

/** The token lasts as long as the browser's tab. */
let token = stored(() => sessionStorage.getItem(TOKEN_KEY)) ?? "";

export function isSignedIn() {
  return token !== "";
}

/**
 * Keeps the token if the node accepts it.
 * @param {string} candidate
 */
export async function signIn(candidate) {
  if (!isSecureContext) {
    throw new Error("a token would cross the network unencrypted; use https (--status-cert) or an SSH tunnel");
  }
  if (!/^[!-~]+$/.test(candidate)) throw new Error("that is no token; `dfnode access grant` prints one");
  await exchange("settings", {}, candidate);
  token = candidate;
  stored(() => sessionStorage.setItem(TOKEN_KEY, token));
}

export function signOut() {
  token = "";
  stored(() => sessionStorage.removeItem(TOKEN_KEY));
}

/**
 * Reads a route below /api/v1. Empty parameters are left out.
 * @template {keyof Replies} Route
 * @param {Route} route
 * @param {Record<string, string | number>} [parameters]
 * @returns {Promise<Replies[Route]>}
 */
export async function read(route, parameters = {}) {
  try {
    const reply = await exchange(route + query(parameters), { signal: AbortSignal.timeout(READ_TIMEOUT_MS) }, token);
    if (reply.asked) [lastAsked, clockAheadMs] = [reply.asked, reply.asked.unix_ms - Date.now()];
    return reply;
  } catch (error) {
    // Each further try with an expired or revoked token would be a line in the audit log.
    if (error instanceof Refusal && error.status === 401) signOut();
    throw error;
  }
}

/**
 * Names the host of each author that is a host's own key. The key stays, because a host chooses its name.
 * @template {{ by: string }} Signed
 * @param {Signed[]} all
 * @returns {Promise<Signed[]>}
 */
export async function withHosts(all) {
  const unknown = all.filter(({ by }) => /^(node|admin|key) \w+$/.test(by) && !authors.has(by));
  const hosts = unknown.length > 0 ? await read("hosts") : [];
  for (const { by } of unknown) {
    const host = hosts.find(({ peer }) => peer.startsWith(by.slice(by.indexOf(" ") + 1)));
    authors.set(by, host ? `host ${host.name} (${by})` : by);
  }
  return all.map((signed) => ({ ...signed, by: authors.get(signed.by) ?? signed.by }));
}

/**
 * Such as "5 min ago", by the node's clock.
 * @param {number} unixMs
 */
export function ago(unixMs) {
  return `${duration((Date.now() + clockAheadMs - unixMs) / 1000)} ago`;
}

/**
 * Changes something. It has no timeout, because a preheat waits for its source.
 * @param {"POST" | "PUT" | "DELETE"} method
 * @param {string} path
 * @param {object} [body]
 */
export function write(method, path, body = {}) {
  return exchange(path, { method, body: JSON.stringify(body) }, token);
}

/**
 * Uses the browser's storage, which a user can forbid.
 * @template T
 * @param {() => T} use
 */
export function stored(use) {
  try {
    return use();
  } catch {
    return undefined;
  }
}

/**
 * @param {string} path
 * @param {RequestInit} options
 * @param {string} bearer
 */
async function exchange(path, options, bearer) {
  const headers = new Headers(bearer ? { Authorization: `Bearer ${bearer}` } : {});
  const silence = () => Promise.reject(new Silence("the node does not respond"));
  const send = () => fetch(`api/v1/${path}`, { ...options, headers, redirect: "error" });
  // The node closes each connection after a minute, which can break a request that is under way.
  const response = await (options.method ? send() : send().catch(send)).catch(silence);
  const text = await response.text().catch(silence);
  const isJson = response.headers.get("Content-Type") === "application/json";
  if (response.ok) return JSON.parse(text);
  // A reverse proxy responds in the place of a node that is gone.
  if (!isJson && response.status >= 502) return silence();
  if (!isJson && response.status === 404) throw new NoCluster("this node is no daemon");
  throw new Refusal(response.status, isJson ? JSON.parse(text).error : text.trim());
}

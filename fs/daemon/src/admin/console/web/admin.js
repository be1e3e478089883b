// The client of the administration API. It never repeats a change.

import { end, session } from "./session.js";

const TIMEOUT_MS = 30_000;
/** One call walks a whole folder, and giving up would interrupt it. */
const SLOW_METHODS = ["PlanFolderLink", "PlanRestore", "RestoreSnapshot", "RestoreSelectedVersions"];

/** The change may or may not have happened. */
export class UnknownResult extends Error {
  /** @param {string} why */
  constructor(why) {
    super(`The result is unknown, because ${why}. The change may still take effect. Look at the list before you try again.`);
  }
}

/** @type {(method: string, request: object, bearer: string, isChange?: boolean, stop?: AbortSignal) => Promise<any>} */
export async function post(method, request, bearer, isChange = false, stop = undefined) {
  const headers = new Headers({ authorization: `Bearer ${bearer}`, "content-type": "application/json" });
  // The browser may send a request twice, and the server runs each id once.
  if (isChange) headers.set("holdfast-call", crypto.randomUUID());
  const signal = SLOW_METHODS.includes(method) ? stop : AbortSignal.timeout(TIMEOUT_MS);
  const options = { method: "POST", headers, body: JSON.stringify(request), signal };
  const response = await fetch(`api/${method}`, options).catch(() => null);
  const reply = await response?.json().catch(() => null);
  if (reply && response?.ok) return reply;
  // An answer without a kind comes from a proxy.
  const kind = reply?.kind ?? "Unavailable";
  const message = reply?.kind ? reply.message : "the server did not answer";
  if (kind === "Unavailable" && isChange) throw new UnknownResult(message);
  if (kind === "Unauthenticated" && bearer === session.admin?.bearer) end("admin", message);
  if (kind === "Denied") throw new Error(`${message}. Sign in with another token, or with a link from \`holdfast console\``);
  if (kind === "Unavailable" || kind === "NotStarted") throw new Error(`${message}. Try again, or look at \`holdfast status\``);
  throw new Error(message);
}

/** `stop` ends a slow call, which would keep one of the browser's six connections. @type {(method: string, request?: object, stop?: AbortSignal) => Promise<any>} */
export const read = (method, request = {}, stop = undefined) => post(method, request, session.admin?.bearer ?? "", false, stop);
/** @type {(method: string, request: object) => Promise<any>} */
export const change = (method, request) => post(method, request, session.admin?.bearer ?? "", true);

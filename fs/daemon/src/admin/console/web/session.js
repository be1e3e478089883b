// The credentials. The tab's storage holds a temporary S3 key. An admin credential lives only in this module, so a reload forgets it.

/** @typedef {{id: string, secret: string, token?: string}} Key */
/** @typedef {Key & {expires_s: number, label: string}} TemporaryKey */
/** @typedef {{bearer: string, label: string}} Admin */

const STORED = "holdfast-key";

export const session = {
  /** @type {?TemporaryKey} */
  key: JSON.parse(sessionStorage.getItem(STORED) ?? "null"),
  /** @type {?Admin} */
  admin: null,
  /** Why the user has to sign in again. */
  reason: "",
};

/** @param {?TemporaryKey} key */
export function setKey(key) {
  session.key = key;
  if (key) sessionStorage.setItem(STORED, JSON.stringify(key));
  else sessionStorage.removeItem(STORED);
}

/** Forgets a credential that the server no longer accepts. @type {(kind: "key" | "admin", reason: string) => void} */
export function end(kind, reason) {
  if (kind === "key") setKey(null);
  else session.admin = null;
  session.reason = reason;
  dispatchEvent(new Event("refresh"));
}

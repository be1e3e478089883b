// The credentials. The tab's storage holds only temporary ones: never an S3 key's own secret, and never an admin token.

/** @typedef {{id: string, secret: string, token?: string}} Key */
/** @typedef {Key & {expires_s: number, label: string}} TemporaryKey */
/** @typedef {{bearer: string, label: string, readOnly: boolean, seesCluster: boolean, prefix?: ?string}} Admin */

const STORED = "holdfast-key";
const STORED_ADMIN = "holdfast-admin";

export const session = {
  /** @type {?TemporaryKey} */
  key: JSON.parse(sessionStorage.getItem(STORED) ?? "null"),
  /** @type {?Admin} */
  admin: JSON.parse(sessionStorage.getItem(STORED_ADMIN) ?? "null"),
  /** Why the user has to sign in again. */
  reason: "",
  /** The page is that of a link to a folder. Its key is not stored. */
  isLink: false,
};

/** @param {?TemporaryKey} key */
export function setKey(key) {
  session.key = key;
  if (session.isLink) return;
  if (key) sessionStorage.setItem(STORED, JSON.stringify(key));
  else sessionStorage.removeItem(STORED);
}

/** @param {?Admin} admin */
export function setAdmin(admin, isTemporary = true) {
  session.admin = admin;
  if (admin && isTemporary) sessionStorage.setItem(STORED_ADMIN, JSON.stringify(admin));
  else sessionStorage.removeItem(STORED_ADMIN);
}

/** Whether the user administers the bucket, or without a name any. */
export const mayChange = (bucket = session.admin?.prefix ?? "") =>
  session.admin?.readOnly === false && bucket.startsWith(session.admin.prefix ?? "");

/** Forgets a credential that the server no longer accepts. @type {(kind: "key" | "admin", reason: string) => void} */
export function end(kind, reason) {
  if (kind === "key") setKey(null);
  else setAdmin(null);
  session.reason = reason;
  dispatchEvent(new Event("refresh"));
}

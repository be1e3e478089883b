// Who has made the newest versions of a file. Only an administrator learns the hosts and the tokens.

import { read } from "./admin.js";
import { s3 } from "./s3.js";
import { session } from "./session.js";

/** @typedef {{kind: string, uid?: number, key?: string, signed_in?: string, host?: string, token?: number, token_name?: string}} Caller */

/** @type {(bucket: string, key: string) => Promise<Record<string, string>>} */
async function askAsAdministrator(bucket, key) {
  /** @type {{versions: {path: string, version_id: string, caller?: Caller}[]}} */
  const { versions } = await read("ListVersions", { bucket, path: [...new TextEncoder().encode(key)], committed_only: true });
  const users = [...new Set(versions.flatMap(({ caller }) => caller?.uid ?? []))];
  /** @type {{users: string[]}} */
  const names = await read("GetOwnerNames", { users });

  /** @param {Caller} caller */
  const describe = ({ kind, uid, key: id, signed_in: user, host, token, token_name: tokenName }) => {
    const signer = id && `${user ? `${user} with ` : ""}key ${id}`;
    const who = uid === undefined ? signer || kind : names.users[users.indexOf(uid)] || `uid ${uid}`;
    return `${who}${host ? ` on ${host}` : ""}${token === undefined ? "" : ` (token ${tokenName || token})`}`;
  };
  return Object.fromEntries(
    versions.flatMap(({ path, version_id: id, caller }) => (caller && path === key ? [[id, describe(caller)]] : [])),
  );
}

/** By version id. Empty if the user may not know. @type {(bucket: string, key: string) => Promise<Record<string, string>>} */
export async function callersOf(bucket, key) {
  const known = session.admin && (await askAsAdministrator(bucket, key).catch(() => null));
  if (known) return known;

  const answer = await s3("GET", { bucket, query: { "console-callers": key } }).catch(() => null);
  return answer ? JSON.parse(answer.responseText) : {};
}

// The S3 client. It uses XMLHttpRequest, which reports the progress of an upload and parses XML without a Trusted Types policy.

import { end, session } from "./session.js";
import { clock, hashOf, presign, serverNow, sign } from "./signature.js";

/** @typedef {import("./signature.js").Target} Target */
/** @typedef {{bucket: string, key: string, size: number, etag: string, modified: number}} Entry */
/** @typedef {Entry & {id: string, isLatest: boolean, isDeletion: boolean}} Version */
/**
 * @typedef {object} Options
 * @property {Record<string, string>} [headers]
 * @property {string | Blob} [body]
 * @property {string} [hash] The SHA-256 of a body that is a Blob.
 * @property {boolean} [isBinary] The response is an ArrayBuffer instead of XML.
 * @property {import("./session.js").Key} [parent] Makes it an STS request of this key.
 * @property {AbortSignal} [signal]
 * @property {(sent: number) => void} [onProgress]
 */

const PAGE_KEYS = "500";
/** The gateway answers or refuses long before. */
const SILENCE_MAX_MS = 120_000;
/** The Date header has whole seconds, and takes time to arrive. */
const SKEW_MIN_MS = 10_000;
const SIGNED_OUT = ["ExpiredToken", "InvalidToken", "InvalidAccessKeyId"];
/** @type {Record<string, string>} */
const REMEDIES = {
  NoAnswer: "The server does not answer. Check the connection, and try again.",
  AccessDenied: "This key is not allowed to do that. Ask an administrator for the right, or sign in with another key.",
  NoSuchBucket: "There is no such bucket. Check its name.",
  NoSuchKey: "The file no longer exists. Refresh the folder.",
  PreconditionFailed: "The file has changed since it was listed, so it was left alone. Refresh the folder, and look at it again.",
  QuotaExceeded: "The quota of the bucket or folder is exceeded. Delete files, or ask an administrator to raise it.",
  ExpiredToken: "The session has ended. Sign in again.",
  InvalidToken: "The session belongs to another cluster. Sign in again.",
};
/** The holder of a link knows neither keys nor administrators. @type {Record<string, string>} */
const LINK_REMEDIES = {
  AccessDenied: "This link does not allow that.",
  InvalidAccessKeyId: "This link has ended.",
  QuotaExceeded: "The folder has no room for this file. Tell the sender of the link.",
};
/** @type {Record<string, string>} */
const ENTITIES = { lt: "<", gt: ">", amp: "&", quot: '"', apos: "'" };
/** The answer to a HEAD has no body. @type {Record<number, string>} */
const CODES = { 0: "NoAnswer", 403: "AccessDenied", 404: "NoSuchKey", 412: "PreconditionFailed" };

export class S3Error extends Error {
  /** @param {number} status @param {string} body */
  constructor(status, body) {
    /** @param {string} name */
    const part = (name) => new RegExp(`<${name}>([^<]*)<`).exec(body)?.[1].replace(/&(\w+);/g, (all, entity) => ENTITIES[entity] ?? all);
    const code = part("Code") ?? CODES[status] ?? "";
    const said = part("Message") ?? `The server answered with status ${status}.`;
    // Other refusals name their cause, such as a lock.
    const hasCause = code === "AccessDenied" && body !== "" && said !== "Access Denied";
    const next = session.isLink ? "Try again later." : "The Status page or `holdfast status` shows the cause.";
    const advice = status >= 500 && status !== 501 ? `${said.replace(/\.$/, "")}. ${next}` : said;
    const remedies = session.isLink ? { ...REMEDIES, ...LINK_REMEDIES } : REMEDIES;
    super(hasCause ? said.replace(/^Access Denied\./, remedies.AccessDenied) : (remedies[code] ?? advice));
    this.status = status;
    this.code = code;
  }
}

/** @type {(error: unknown, ...codes: string[]) => boolean} */
export const hasCode = (error, ...codes) => error instanceof S3Error && codes.includes(error.code);
/** @type {(parent: ParentNode, name: string) => string} */
export const text = (parent, name) => parent.querySelector(name)?.textContent ?? "";
/** @type {(parent: ParentNode, name: string) => string} */
const keyIn = (parent, name) => decodeURIComponent(text(parent, name));

function currentKey() {
  if (!session.key) throw new Error("Sign in again first");
  return session.key;
}

/** Resolves also after a failure, with the status 0. @type {(method: string, request: Target & Options) => Promise<XMLHttpRequest>} */
async function send(method, { body, parent, signal, onProgress, ...request }) {
  const hash = request.hash ?? (await hashOf(typeof body === "string" ? body : ""));
  const { url, headers } = await sign(parent ?? currentKey(), { headers: {}, ...request, method, hash, service: parent ? "sts" : "s3" });
  signal?.throwIfAborted();
  const xhr = new XMLHttpRequest();
  xhr.open(method, url);
  if (request.isBinary) xhr.responseType = "arraybuffer";
  else xhr.overrideMimeType("application/xml");
  for (const [name, value] of Object.entries(headers)) xhr.setRequestHeader(name, value);
  const abort = () => xhr.abort();
  let timer = setTimeout(abort, SILENCE_MAX_MS);
  xhr.onprogress = () => {
    clearTimeout(timer);
    timer = setTimeout(abort, SILENCE_MAX_MS);
  };
  xhr.upload.onprogress = (event) => {
    xhr.onprogress?.(event);
    onProgress?.(event.loaded);
  };
  signal?.addEventListener("abort", abort);
  await new Promise((resolve) => {
    xhr.onloadend = resolve;
    xhr.send(body);
  });
  clearTimeout(timer);
  signal?.removeEventListener("abort", abort);
  if (xhr.status === 0) signal?.throwIfAborted();
  return xhr;
}

/** @type {(method: string, request: Target & Options) => Promise<XMLHttpRequest>} */
export async function s3(method, request) {
  const key = session.key;
  const assumedMs = clock.aheadMs;
  let xhr = await send(method, request);
  const aheadMs = Date.parse(xhr.getResponseHeader("date") ?? "") - Date.now();
  // A large download ends long after its Date.
  if (Math.abs(aheadMs - assumedMs) > SKEW_MIN_MS && (!request.isBinary || xhr.status === 403)) {
    clock.aheadMs = aheadMs;
    if (xhr.status === 403) xhr = await send(method, request);
  }
  if (xhr.status >= 200 && xhr.status < 300) return xhr;
  const error = new S3Error(xhr.status, request.isBinary ? new TextDecoder().decode(xhr.response ?? undefined) : xhr.responseText);
  if (!request.parent && key === session.key && SIGNED_OUT.includes(error.code)) end("key", error.message);
  throw error;
}

/** @type {(method: string, request: Target & Options) => Promise<Document>} */
export async function xml(method, request) {
  const answer = (await s3(method, request)).responseXML;
  if (!answer) throw new Error("The answer is not XML. Check that no proxy answers in place of the gateway");
  return answer;
}

/** Exchanges a key for one that lasts twelve hours. @param {import("./session.js").Key} parent */
export async function assumeRole(parent) {
  const body = "Action=AssumeRole&Version=2011-06-15&DurationSeconds=43200";
  const answer = await xml("POST", { parent, body, headers: { "content-type": "application/x-www-form-urlencoded" } });
  const [id, secret, token, expiry] = ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"].map((name) => text(answer, name));
  return { id, secret, token, expires_s: Date.parse(expiry) / 1000, label: parent.id };
}

export async function listBuckets() {
  const buckets = (await xml("GET", {})).querySelectorAll("Bucket");
  return Array.from(buckets, (bucket) => ({ name: text(bucket, "Name"), created: Date.parse(text(bucket, "CreationDate")) }));
}

/** @type {(bucket: string, node: Element) => Entry} */
const entryOf = (bucket, node) => ({
  bucket,
  key: keyIn(node, "Key"),
  size: Number(text(node, "Size")),
  etag: text(node, "ETag"),
  modified: Date.parse(text(node, "LastModified") || text(node, "Initiated")),
});

/** One page. `next` is the query of the following one. @param {string} bucket @param {Record<string, string>} query */
export async function listObjects(bucket, query) {
  const page = await xml("GET", { bucket, query: { "list-type": "2", "encoding-type": "url", "max-keys": PAGE_KEYS, ...query } });
  const token = text(page, "NextContinuationToken");
  return {
    folders: Array.from(page.querySelectorAll("CommonPrefixes"), (node) => keyIn(node, "Prefix")),
    files: Array.from(page.querySelectorAll("Contents"), (node) => entryOf(bucket, node)),
    next: token ? { ...query, "continuation-token": token } : null,
  };
}

/** One page, with each key's newest version first. @param {string} bucket @param {Record<string, string>} query */
export async function listVersions(bucket, query) {
  const page = await xml("GET", { bucket, query: { versions: "", "encoding-type": "url", "max-keys": PAGE_KEYS, ...query } });
  /** @type {Version[]} */
  const versions = Array.from(page.querySelectorAll("Version, DeleteMarker"), (node) => ({
    ...entryOf(bucket, node),
    id: text(node, "VersionId"),
    isLatest: text(node, "IsLatest") === "true",
    isDeletion: node.localName === "DeleteMarker",
  }));
  const markers = { "key-marker": keyIn(page, "NextKeyMarker"), "version-id-marker": text(page, "NextVersionIdMarker") };
  return { versions, next: text(page, "IsTruncated") === "true" ? { ...query, ...markers } : null };
}

/** The first 1,000 unfinished uploads. @param {string} bucket @param {string} prefix */
export async function listUploads(bucket, prefix) {
  const page = await xml("GET", { bucket, query: { uploads: "", "encoding-type": "url", prefix } });
  const uploads = Array.from(page.querySelectorAll("Upload"), (node) => ({ ...entryOf(bucket, node), id: text(node, "UploadId") }));
  return { uploads, hasMore: text(page, "IsTruncated") === "true" };
}

/** @param {string} bucket @returns {Promise<"Enabled" | "Suspended" | "Off" | "Unknown">} */
export async function versioningOf(bucket) {
  try {
    const status = text(await xml("GET", { bucket, query: { versioning: "" } }), "Status");
    return status === "Enabled" || status === "Suspended" ? status : "Off";
  } catch (error) {
    if (hasCode(error, "AccessDenied")) return "Unknown";
    throw error;
  }
}

/** @typedef {Record<"read" | "write" | "delete" | "abort" | "versions" | "uploads" | "is_flat", boolean>} Rights */

/** What the key may do in a folder. Without an answer, each request finds out for itself. @type {(bucket: string, prefix: string) => Promise<Rights>} */
export async function rightsIn(bucket, prefix) {
  try {
    const rights = JSON.parse((await s3("GET", { bucket, query: { "console-rights": prefix } })).responseText);
    // A deletion names the file's ETag, which only a reader may.
    return { ...rights, delete: rights.delete && rights.read };
  } catch {
    return { read: true, write: true, delete: true, abort: true, versions: true, uploads: true, is_flat: false };
  }
}

/**
 * The folders that policies name after the user. With a bucket, its own policy counts too.
 * @type {(bucket?: string) => Promise<{bucket: string, prefix: string}[]>}
 */
export async function ownFolders(bucket) {
  try {
    return JSON.parse((await s3("GET", { bucket, query: { "console-folders": "" } })).responseText);
  } catch {
    // The page works without these shortcuts.
    return [];
  }
}

/** Throws the error that a download would meet. @param {Target} target */
export async function checkReadable(target) {
  await s3("GET", { ...target, headers: { range: "bytes=0-0" }, isBinary: true }).catch((error) => {
    if (!hasCode(error, "InvalidRange")) throw error;
  });
}

/** A link ends with the temporary key that signs it. @param {Target} target @param {number} seconds */
export async function linkTo(target, seconds) {
  const key = currentKey();
  const endMs = Math.min(serverNow() + seconds * 1000, key.expires_s * 1000);
  return { url: await presign(key, target, endMs), endMs };
}

/** The browser itself fetches the file, and streams it to the disk. @param {Target} target */
export async function download(target) {
  await checkReadable(target);
  Object.assign(document.createElement("a"), { href: (await linkTo(target, 300)).url, download: "" }).click();
}

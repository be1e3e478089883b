// AWS Signature Version 4, with the browser's own cryptography.

/** @typedef {import("./session.js").Key} Key */
/** @typedef {Record<string, string>} Pairs */
/** @typedef {{bucket?: string, key?: string, query?: Pairs}} Target */

const ALGORITHM = "AWS4-HMAC-SHA256";
const REGION = "us-east-1";
const encoder = new TextEncoder();

/** How far the server's clock is ahead of this machine's. */
export const clock = { aheadMs: 0 };
export const serverNow = () => Date.now() + clock.aheadMs;

/** @param {ArrayBuffer} bytes */
export const hex = (bytes) => Array.from(new Uint8Array(bytes), (byte) => byte.toString(16).padStart(2, "0")).join("");
/** @param {ArrayBuffer} bytes */
export const base64 = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes)));
/** @param {string} text */
export const hashOf = async (text) => hex(await crypto.subtle.digest("SHA-256", encoder.encode(text)));
/** @param {string} text */
export const encode = (text) => encodeURIComponent(text).replace(/[!'()*]/g, (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`);

/** @param {Pairs} pairs */
const sorted = (pairs) => Object.entries(pairs).sort(([a], [b]) => (a < b ? -1 : 1));
/** @param {Pairs} query */
const queryText = (query) =>
  sorted(query)
    .map(([name, value]) => `${name}=${encode(value)}`)
    .join("&");
/** @param {number} ms */
const timeText = (ms) => new Date(ms).toISOString().replace(/[-:]|\.\d+/g, "");
/** @type {(time: string, service: string) => string} */
const scopeOf = (time, service) => `${time.slice(0, 8)}/${REGION}/${service}/aws4_request`;

/** A key's slashes are encoded, because a browser would turn `a/../b` into `b`. No encoding protects `.` and `..`. @param {Target} target */
function pathOf({ bucket, key }) {
  if (bucket === undefined) return "/";
  if (!/^[a-z0-9][a-z0-9.-]+[a-z0-9]$/.test(bucket))
    throw new Error("A bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens");
  if (key === undefined) return `/${bucket}`;
  if (["", ".", ".."].includes(key)) throw new Error(`A browser cannot address the key "${key}". Use an S3 client, such as the AWS CLI`);
  return `/${bucket}/${encode(key)}`;
}

/** @type {(key: Key, time: string, service: string, request: string[]) => Promise<string>} */
async function signatureOf(key, time, service, request) {
  const scope = scopeOf(time, service);
  let bytes = encoder.encode(`AWS4${key.secret}`).buffer;
  for (const text of [...scope.split("/"), [ALGORITHM, time, scope, await hashOf(request.join("\n"))].join("\n")]) {
    const secret = await crypto.subtle.importKey("raw", bytes, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    bytes = await crypto.subtle.sign("HMAC", secret, encoder.encode(text));
  }
  return hex(bytes);
}

/**
 * The URL and the headers of a signed request.
 * @param {Key} key
 * @param {Target & {method: string, headers: Pairs, hash: string, service: string}} request The headers have lower-case names.
 */
export async function sign(key, { method, hash, service, ...request }) {
  const time = timeText(serverNow());
  const path = pathOf(request);
  const query = queryText(request.query ?? {});
  /** @type {Pairs} */
  const headers = { ...request.headers, "x-amz-date": time, "x-amz-content-sha256": hash };
  if (key.token) headers["x-amz-security-token"] = key.token;
  const signed = sorted({ ...headers, host: location.host });
  const names = signed.map(([name]) => name).join(";");
  const lines = signed.map(([name, value]) => `${name}:${value}\n`).join("");
  const signature = await signatureOf(key, time, service, [method, path.replaceAll("%2F", "/"), query, lines, names, hash]);
  headers.authorization = `${ALGORITHM} Credential=${key.id}/${scopeOf(time, service)}, SignedHeaders=${names}, Signature=${signature}`;
  return { url: query ? `${path}?${query}` : path, headers };
}

/** A URL that reads one object until `endMs`. @type {(key: Key, target: Target, endMs: number) => Promise<string>} */
export async function presign(key, target, endMs) {
  const now = serverNow();
  const time = timeText(now);
  const path = pathOf(target);
  const query = queryText({
    ...target.query,
    "X-Amz-Algorithm": ALGORITHM,
    "X-Amz-Credential": `${key.id}/${scopeOf(time, "s3")}`,
    "X-Amz-Date": time,
    "X-Amz-Expires": String(Math.max(1, Math.floor(endMs / 1000) - Math.floor(now / 1000))),
    ...(key.token && { "X-Amz-Security-Token": key.token }),
    "X-Amz-SignedHeaders": "host",
  });
  const request = ["GET", path.replaceAll("%2F", "/"), query, `host:${location.host}\n`, "host", "UNSIGNED-PAYLOAD"];
  return `${location.origin}${path}?${query}&X-Amz-Signature=${await signatureOf(key, time, "s3", request)}`;
}

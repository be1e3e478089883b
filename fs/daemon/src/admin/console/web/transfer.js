// Uploads one file. Every request has a checksum and is retried, and no write replaces a file that the user has not agreed to replace.

import { hasCode, S3Error, s3, text, xml } from "./s3.js";
import { base64, hex } from "./signature.js";

/** @typedef {{size: number, modified: number}} Existing */
/**
 * @typedef {object} Transfer
 * @property {string} bucket
 * @property {string} key
 * @property {File} file
 * @property {AbortSignal} signal
 * @property {(sent: number) => void} onProgress
 * @property {(isWaiting: boolean) => void} onWaiting
 * @property {(existing: Existing) => Promise<boolean>} mayReplace
 */
/** @typedef {"uploaded" | "identical" | "skipped"} Outcome */
/** @typedef {Record<string, string>} Condition */

const PART_BYTES_MIN = 8 << 20;
/** A smaller piece costs less to read whole than to stream. */
const REUSE_BYTES_MIN = 64 << 10;
const PARTS_MAX = 10_000;
const PARTS_AT_ONCE = 3;
/** A part of such a file has 105 MiB, and is in memory twice while it is hashed. */
const FILE_BYTES_MAX = 2 ** 40;
/** Long enough for a restart or a failover. */
const RETRY_MS = 600_000;
const PAUSE_MS_MAX = 5000;
const CONFLICTS_MAX = 5;
const ABSENT = { "if-none-match": "*" };

/** @type {Promise<unknown>} */
let hashing = Promise.resolve();

/** All pieces pass through it. With a buffer for each, Chromium lets a gibibyte pile up before it collects them. */
let buffer = new ArrayBuffer(0);

/** @param {Blob} piece */
async function read(piece) {
  if (!("ReadableStreamBYOBReader" in window) || piece.size < REUSE_BYTES_MIN) return piece.arrayBuffer();
  if (buffer.byteLength < piece.size) buffer = new ArrayBuffer(piece.size);
  const reader = piece.stream().getReader({ mode: "byob" });
  for (let filled = 0; filled < piece.size;) {
    const { value, done } = await reader.read(new Uint8Array(buffer, filled, piece.size - filled));
    if (done) throw new Error("the file has become shorter");
    buffer = value.buffer;
    filled += value.length;
  }
  await reader.cancel();
  return new Uint8Array(buffer, 0, piece.size);
}

/** One piece at a time is in memory. Requests then send it from the disk. @param {Blob} piece */
function digest(piece) {
  const result = hashing.then(async () => {
    const content = await read(piece).catch(() => {
      throw new Error("The file cannot be read, or has changed since you chose it. Choose it again");
    });
    return crypto.subtle.digest("SHA-256", content);
  });
  hashing = result.catch(() => {});
  return result;
}

/** @param {unknown} error */
const isPassing = (error) =>
  (error instanceof S3Error && [0, 500, 502, 503, 504].includes(error.status)) ||
  hasCode(error, "RequestTimeout", "IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch");

/** @type {<T>(transfer: Transfer, request: () => Promise<T>) => Promise<T>} */
async function retrying({ signal, onWaiting }, request) {
  let firstFailure = Number.POSITIVE_INFINITY;
  for (let pauseMs = 250; ; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
    signal.throwIfAborted();
    try {
      const result = await request();
      onWaiting(false);
      return result;
    } catch (error) {
      firstFailure = Math.min(firstFailure, performance.now());
      if (!isPassing(error) || performance.now() - firstFailure > RETRY_MS) throw error;
    }
    onWaiting(true);
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

/**
 * @param {Transfer} transfer
 * @param {Blob} piece
 * @param {{query?: Record<string, string>, headers?: Record<string, string>}} request
 * @param {(sent: number) => void} onProgress
 */
function put(transfer, piece, { query, headers }, onProgress) {
  const { bucket, key, signal } = transfer;
  return retrying(transfer, async () => {
    const hash = await digest(piece);
    const sum = base64(hash);
    const answer = await s3("PUT", {
      bucket,
      key,
      query,
      signal,
      onProgress,
      body: piece,
      hash: hex(hash),
      headers: { ...headers, "x-amz-checksum-sha256": sum },
    });
    return { etag: answer.getResponseHeader("etag") ?? "", sum };
  });
}

/** The file that has the key now, or null. @param {Transfer} transfer */
async function inspect(transfer) {
  const { bucket, key, signal } = transfer;
  try {
    const answer = await retrying(transfer, () => s3("HEAD", { bucket, key, signal, headers: { "x-amz-checksum-mode": "ENABLED" } }));
    const [etag, size, modified, sum] = ["etag", "content-length", "last-modified", "x-amz-checksum-sha256"].map(
      (name) => answer.getResponseHeader(name) ?? "",
    );
    return { etag, sum, size: Number(size), modified: Date.parse(modified) };
  } catch (error) {
    if (hasCode(error, "NoSuchKey")) return null;
    throw error;
  }
}

/**
 * Runs `write`, and asks the user each time that another file is in the way.
 * @type {(transfer: Transfer, first: Condition, write: (condition: Condition) => Promise<unknown>) => Promise<Outcome>}
 */
async function commit(transfer, first, write) {
  let condition = first;
  for (let conflicts = 0; conflicts < CONFLICTS_MAX; conflicts++) {
    try {
      await write(condition);
      return "uploaded";
    } catch (error) {
      if (!hasCode(error, "PreconditionFailed", "NoSuchKey")) throw error;
    }
    const existing = await inspect(transfer).catch((error) => {
      throw hasCode(error, "AccessDenied")
        ? new Error("A file has this name, and this key may not read it. Upload under another name")
        : error;
    });
    condition = existing ? { "if-match": existing.etag } : ABSENT;
    if (!existing) continue;
    // An earlier attempt may have succeeded without its answer.
    if (transfer.file.size <= PART_BYTES_MIN && existing.sum === base64(await digest(transfer.file))) return "identical";
    if (!(await transfer.mayReplace(existing))) return "skipped";
  }
  throw new Error("The name belongs to a file that keeps changing, or to a link on a mount. Upload under another name");
}

/** Resolves to the XML that lists the parts. @type {(transfer: Transfer, uploadId: string) => Promise<string>} */
async function putParts(transfer, uploadId) {
  const { file } = transfer;
  const partBytes = Math.max(PART_BYTES_MIN, Math.ceil(file.size / PARTS_MAX));
  const parts = Array.from({ length: Math.ceil(file.size / partBytes) }, () => ({ sent: 0, xml: "" }));
  const queue = parts.entries();
  const failure = new AbortController();
  const own = { ...transfer, signal: AbortSignal.any([transfer.signal, failure.signal]) };
  let total = 0;
  const work = async () => {
    for (const [index, part] of queue) {
      const query = { uploadId, partNumber: String(index + 1) };
      const { etag, sum } = await put(own, file.slice(index * partBytes, (index + 1) * partBytes), { query }, (sent) => {
        total += sent - part.sent;
        part.sent = sent;
        transfer.onProgress(total);
      });
      part.xml = `<Part><PartNumber>${index + 1}</PartNumber><ETag>${etag}</ETag><ChecksumSHA256>${sum}</ChecksumSHA256></Part>`;
    }
  };
  await Promise.all(Array.from({ length: PARTS_AT_ONCE }, () => work().catch((error) => failure.abort(error))));
  failure.signal.throwIfAborted();
  return `<CompleteMultipartUpload>${parts.map((part) => part.xml).join("")}</CompleteMultipartUpload>`;
}

/** @param {Transfer} transfer @returns {Promise<Outcome>} */
export async function send(transfer) {
  const { bucket, key, file } = transfer;
  if (file.size > FILE_BYTES_MAX) throw new Error("The console uploads files of up to 1 TiB. Use an S3 client or a mount");
  /** @type {Condition} */
  const type = file.type ? { "content-type": file.type } : {};
  if (file.size <= PART_BYTES_MIN) {
    return commit(transfer, ABSENT, (condition) => put(transfer, file, { headers: { ...type, ...condition } }, transfer.onProgress));
  }

  // Asking first spares a long upload. The completion checks again.
  const existing = await inspect(transfer).catch((error) => {
    if (!hasCode(error, "AccessDenied")) throw error;
  });
  if (existing && !(await transfer.mayReplace(existing))) return "skipped";
  // Neither the first nor the last request is interrupted, because the page has to learn what became of the upload.
  const begin = { bucket, key, query: { uploads: "" }, headers: { ...type, "x-amz-checksum-algorithm": "SHA256" } };
  const query = { uploadId: text(await retrying(transfer, () => xml("POST", begin)), "UploadId") };
  /** @type {Outcome | undefined} */
  let outcome;
  try {
    const body = await putParts(transfer, query.uploadId);
    /** @param {Condition} headers */
    const complete = (headers) => retrying(transfer, () => s3("POST", { bucket, key, query, headers, body }));
    outcome = await commit(transfer, existing ? { "if-match": existing.etag } : ABSENT, complete);
    return outcome;
  } finally {
    // If this fails too, the upload is listed as unfinished.
    if (outcome !== "uploaded") await s3("DELETE", { bucket, key, query }).catch(() => {});
  }
}

// The queue of uploads and its panel, which stays while the user moves between pages.

import { dialog } from "./dialogs.js";
import { button, empty, h, iconButton, input, messageOf, notify, refresh, sentence, table } from "./dom.js";
import { listUploads, s3 } from "./s3.js";
import { session } from "./session.js";
import { bytes, counted } from "./status.js";
import { send } from "./transfer.js";
import { dateOf, filesLink, number, printable } from "./values.js";

/** @typedef {{file: File, path: string}} Chosen */
/** @typedef {Chosen & {bucket: string, key: string, choice: {replacesAll?: boolean}}} Job The files of one selection share a choice. */

const FILES_AT_ONCE = 3;
const FINISHED_ROWS_MAX = 50;
const LABELS = { uploaded: "Uploaded", identical: "Already there", skipped: "Skipped", cancelled: "Cancelled" };
const NOTHING = { files: 0, bytes: 0, sent: 0, uploaded: 0, identical: 0, skipped: 0, cancelled: 0, failed: 0 };

/** @type {Job[]} */
const queue = [];
/** @type {Map<AbortController, Promise<void>>} */
const running = new Map();
/** The buckets whose listings are out of date. */
const changed = new Set();
const total = { ...NOTHING };
/** @type {Promise<unknown>} */
let asking = Promise.resolve();

const title = h("h2", { role: "status" });
const amount = h("span", "muted");
const overall = h("progress", { ariaLabel: "All uploads" });
const rows = h("ul");
const control = button("", () => (isUploading() ? cancelUploads() : panel.remove()));
const panel = h("section", { id: "uploads", ariaLabel: "Uploads" }, h("header", "", h("div", "", title, amount), control), overall, rows);

export const isUploading = () => running.size > 0;

function drawTotal() {
  const { uploaded, identical, skipped, cancelled, failed } = total;
  const others = Object.entries({ "already there": identical, skipped, cancelled, failed }).filter(([, count]) => count > 0);
  const text = isUploading()
    ? `Uploading ${counted(total.files, "file")}`
    : `Uploaded ${number(uploaded)} of ${counted(total.files, "file")}`;
  if (title.textContent !== text) title.textContent = text;
  const progress = isUploading() ? [`${bytes(total.sent)} of ${bytes(total.bytes)}`] : [];
  amount.textContent = [...progress, ...others.map(([label, count]) => `${number(count)} ${label}`)].join(" · ");
  Object.assign(overall, { max: total.bytes || 1, value: total.sent, hidden: !isUploading() });
  const label = isUploading() ? "Cancel all" : "Close";
  if (control.textContent !== label) control.textContent = label;
}

/** One question at a time. @type {(job: Job, existing: import("./transfer.js").Existing, signal: AbortSignal) => Promise<boolean>} */
function mayReplace({ key, file, choice }, existing, signal) {
  const answer = asking.then(async () => {
    signal.throwIfAborted();
    if (session.isLink) throw new Error("A file has this name already, and a link replaces nothing. Upload it under another name");
    if (choice.replacesAll !== undefined) return choice.replacesAll;
    const forAll = input("for-all", { type: "checkbox" });
    const versions = [
      ["Existing", bytes(existing.size), dateOf(existing.modified)],
      ["Yours", bytes(file.size), dateOf(file.lastModified)],
    ];
    const body = [
      h("p", "", h("b", "", printable(key)), " exists already. Unless the bucket keeps versions, replacing it cannot be undone."),
      table(["File|grow", "Size|number", "Modified"], versions),
      total.files > 1 && h("label", "check", forAll, "Do the same for the other files of this upload"),
    ];
    const actions = [button("Skip", () => shown.node.close("skip")), button("Replace", () => shown.node.close("replace"), "danger")];
    const shown = dialog("Replace the file?", body, actions);
    await shown.closed;
    const replaces = shown.node.returnValue === "replace";
    if (forAll.checked) choice.replacesAll = replaces;
    return replaces;
  });
  asking = answer.catch(() => {});
  return answer;
}

/** @type {(job: Job, cancellation: AbortController) => Promise<void>} */
async function run(job, cancellation) {
  const { signal } = cancellation;
  const name = printable(job.path);
  const state = h("span", "state", "0 %");
  const cancel = iconButton("close", `Cancel ${name}`, () => cancellation.abort());
  const row = h("li", "", h("bdi", "", name), state, cancel);
  rows.prepend(row);
  let sent = 0;
  /** @param {number} now */
  const onProgress = (now) => {
    total.sent += now - sent;
    sent = now;
    state.textContent = `${Math.floor((100 * sent) / (job.file.size || 1))} %`;
    drawTotal();
  };
  /** @param {boolean} isWaiting */
  const onWaiting = (isWaiting) => isWaiting && state.replaceChildren("Waiting for the server…");
  /** @type {keyof typeof LABELS | "failed"} */
  let outcome;
  try {
    outcome = await send({ ...job, signal, onProgress, onWaiting, mayReplace: (existing) => mayReplace(job, existing, signal) });
  } catch (error) {
    outcome = signal.aborted ? "cancelled" : "failed";
    if (!signal.aborted) row.append(h("p", "bad", ...sentence(messageOf(error))));
  }
  total[outcome] += 1;
  onProgress(job.file.size);
  changed.add(job.bucket);
  row.className = outcome === "failed" ? "failed" : `finished ${outcome}`;
  state.textContent = outcome === "failed" ? "Failed" : LABELS[outcome];
  const retry = () => {
    row.remove();
    Object.assign(total, { failed: total.failed - 1, sent: total.sent - job.file.size });
    queue.push(job);
    advance();
  };
  cancel.replaceWith(outcome === "failed" ? iconButton("refresh", `Retry ${name}`, retry) : "");
  rows.querySelectorAll(".finished")[FINISHED_ROWS_MAX]?.remove();
}

function advance() {
  for (const job of queue.splice(0, FILES_AT_ONCE - running.size)) {
    const cancellation = new AbortController();
    const ended = run(job, cancellation).then(() => {
      running.delete(cancellation);
      advance();
    });
    running.set(cancellation, ended);
  }
  drawTotal();
  if (isUploading()) return;
  rows.prepend(...rows.querySelectorAll(".failed"));
  if (session.isLink || [...changed].some((bucket) => `${location.hash}/`.startsWith(filesLink(bucket)))) refresh();
  changed.clear();
}

/** @type {(bucket: string, prefix: string, chosen: Chosen[]) => void} */
export function upload(bucket, prefix, chosen) {
  if (!chosen.length) return notify("There is no file to upload. A browser leaves out empty folders.");
  // Failed files stay listed until the user closes the panel.
  if (!isUploading() && !(panel.isConnected && total.failed)) {
    Object.assign(total, NOTHING);
    rows.replaceChildren();
  }
  const choice = {};
  for (const { file, path } of chosen) {
    queue.push({ file, path, bucket, key: prefix + path, choice });
    total.files += 1;
    total.bytes += file.size;
  }
  if (!panel.isConnected) document.body.append(panel);
  advance();
}

/** Resolves once the server has been told to abort them. */
export async function cancelUploads() {
  for (const { file } of queue.splice(0)) {
    total.cancelled += 1;
    total.sent += file.size;
  }
  for (const cancellation of running.keys()) cancellation.abort();
  await Promise.all(running.values());
  return true;
}

/** The files of a drop, with those of its folders. @param {DataTransfer} transfer */
export async function droppedFiles(transfer) {
  /** @type {Chosen[]} */
  const chosen = [];
  // The items are gone after the first wait. The loop also visits the entries that it appends.
  const entries = Array.from(transfer.items, (item) => item.webkitGetAsEntry()).filter((entry) => entry !== null);
  for (const entry of entries) {
    if (entry.isFile) {
      const file = await new Promise((resolve, reject) => /** @type {FileSystemFileEntry} */ (entry).file(resolve, reject));
      chosen.push({ file, path: entry.fullPath.slice(1) });
      continue;
    }
    const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
    /** @returns {Promise<FileSystemEntry[]>} */
    const read = () => new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    for (let batch = await read(); batch.length; batch = await read()) entries.push(...batch);
  }
  return chosen;
}

/** The multipart uploads in and below a folder, of any client. @type {(bucket: string, prefix: string, mayAbort: boolean) => Promise<void>} */
export async function showUnfinished(bucket, prefix, mayAbort) {
  const area = h("div");
  /** @param {Awaited<ReturnType<typeof listUploads>>["uploads"][0]} unfinished */
  const row = ({ key, id, modified }) => {
    const abort = async () => {
      await s3("DELETE", { bucket, key, query: { uploadId: id } });
      await load();
    };
    return [h("bdi", "", printable(key.slice(prefix.length))), dateOf(modified), mayAbort && button("Abort", abort)];
  };
  const load = async () => {
    const { uploads, hasMore } = await listUploads(bucket, prefix);
    const note = `${hasMore ? "These are the first 1,000. " : ""}Their parts take up space. Aborting one that is still running makes it fail.`;
    if (uploads.length) area.replaceChildren(table(["File|grow", "Started|date", ""], uploads.map(row)), h("p", "muted", note));
    else
      area.replaceChildren(
        empty("upload", "No unfinished uploads", "An upload that a closed tab or a crashed program left behind would appear here."),
      );
  };
  await load();
  const shown = dialog("Unfinished uploads", [area], [button("Close", () => shown.close())]);
}

addEventListener("beforeunload", (event) => {
  if (isUploading()) event.preventDefault();
});

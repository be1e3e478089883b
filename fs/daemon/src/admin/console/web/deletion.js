// Deletes only what the user has seen: each request names a listed key and its ETag.

import { ask, dialog } from "./dialogs.js";
import { button, field, h, input, messageOf, notify, problem, refresh, table } from "./dom.js";
import { isFolder } from "./listing.js";
import { hasCode, listObjects, s3, versioningOf } from "./s3.js";
import { bytes, counted } from "./status.js";
import { nameOf, number, printable } from "./values.js";

/** @typedef {import("./s3.js").Entry} Entry */

const KEYS_MAX = 100_000;
const REQUESTS_AT_ONCE = 6;
const OUTLOOKS = {
  Enabled: "The bucket keeps versions, so you can restore them under Deleted files.",
  Suspended: "Versioning is suspended. Earlier versions remain, but what was written since is lost for good.",
  Off: "The bucket keeps no versions, so only a snapshot can undo this.",
  Unknown: "This key cannot tell whether versions remain. Assume that this cannot be undone.",
};

/** @param {Entry} file */
async function remove({ bucket, key, etag }) {
  await s3("DELETE", { bucket, key, headers: { "if-match": etag } }).catch((error) => {
    if (!hasCode(error, "NoSuchKey")) throw error;
  });
}

/** Resolves to whether the file is gone. @param {Entry} file */
export async function deleteFile(file) {
  const name = nameOf(file.key);
  const body = [h("p", "", `The file has ${bytes(file.size)}. ${OUTLOOKS[await versioningOf(file.bucket)]}`)];
  const submit = () => remove(file).then(() => true);
  if (!(await ask({ title: `Delete ${name}?`, body, action: "Delete", isDestructive: true, submit }))) return false;
  notify(`Deleted ${name}.`);
  refresh();
  return true;
}

/** The chosen files and all keys below the chosen folders, or null if the user gives up. @type {(chosen: Entry[], title: string) => Promise<?Entry[]>} */
async function survey(chosen, title) {
  const state = h("p", { role: "status" }, "Counting the files…");
  const shown = dialog(title, [state, h("progress")], [button("Cancel", () => shown.close())]);
  const found = chosen.filter((entry) => !isFolder(entry));
  try {
    for (const { bucket, key } of chosen.filter(isFolder)) {
      /** @type {?Record<string, string>} */
      let next = { prefix: key, "max-keys": "1000" };
      while (next && shown.node.open) {
        if (found.length >= KEYS_MAX)
          throw new Error(`These are over ${number(KEYS_MAX)} files. Delete them on a mount, or with \`aws s3 rm --recursive\``);
        const page = await listObjects(bucket, next);
        found.push(...page.files);
        next = page.next;
        state.textContent = `Counting: ${counted(found.length, "file")} so far…`;
      }
    }
    return shown.node.open ? found : null;
  } finally {
    shown.close();
  }
}

/** @type {(entries: Entry[], progress: HTMLProgressElement, stop: AbortSignal) => Promise<{deleted: number, failures: string[][]}>} */
async function removeAll(entries, progress, stop) {
  /** @type {string[][]} */
  const failures = [];
  let deleted = 0;
  let isUnreachable = false;
  /** @param {Iterable<Entry>} queue */
  const work = async (queue) => {
    for (const entry of queue) {
      if (stop.aborted || isUnreachable) return;
      try {
        await remove(entry);
        deleted += Number(!isFolder(entry));
      } catch (error) {
        failures.push([printable(entry.key), messageOf(error)]);
        isUnreachable ||= hasCode(error, "NoAnswer", "ExpiredToken", "InvalidAccessKeyId");
      }
      progress.value += 1;
    }
  };
  const files = entries.filter((entry) => !isFolder(entry)).values();
  await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, () => work(files)));
  // The markers of folders go last, the deepest first.
  await work(entries.filter(isFolder).reverse());
  return { deleted, failures };
}

/** Deletes files and folders of one listing. A folder needs a typed confirmation. @param {Entry[]} chosen */
export async function deleteEntries(chosen) {
  const folders = chosen.filter(isFolder);
  const isSingle = chosen.length === 1;
  if (isSingle && !folders.length) return deleteFile(chosen[0]);
  const name = isSingle ? nameOf(chosen[0].key) : "delete";
  const title = `Delete ${isSingle ? name : counted(chosen.length, "item")}?`;
  const versioning = await versioningOf(chosen[0].bucket);
  const entries = await survey(chosen, title);
  if (!entries) return;
  const count = entries.filter((entry) => !isFolder(entry)).length;
  const size = bytes(entries.reduce((sum, entry) => sum + entry.size, 0));
  const typed = input("confirmation", { required: true });
  const progress = h("progress", { max: Math.max(entries.length, 1), value: 0, hidden: true, ariaLabel: "Deleting" });
  const summary = h("p", "", "This deletes ", h("b", "", `${counted(count, "file")}, ${size}`), `. ${OUTLOOKS[versioning]}`);
  /** @param {AbortSignal} closed */
  const submit = async (closed) => {
    if (folders.length && typed.value.trim().normalize() !== name.trim().normalize())
      throw new Error(`Type ${isSingle ? `the folder's name, ${name},` : `“${name}”`} to confirm`);
    progress.hidden = false;
    const result = await removeAll(entries, progress, closed);
    // No listing shows the empty directories that a mount has made. A deletion of the folder's own key removes them.
    for (const { bucket, key } of folders) {
      if (result.failures.length || closed.aborted) break;
      await s3("DELETE", { bucket, key }).catch((error) => {
        if (!hasCode(error, "AccessDenied")) result.failures.push([printable(key), messageOf(error)]);
      });
    }
    return result;
  };
  const hidden = h("p", "muted", "Symbolic links and names that are not UTF-8 are not shown here, and stay on a mount.");
  const body = [summary, ...(folders.length ? [hidden, field(`Type “${name}” to confirm`, typed)] : []), progress];
  const outcome = await ask({ title, body, action: isSingle ? "Delete folder" : "Delete all", isDestructive: true, submit });
  if (!outcome) return;
  refresh();
  const report = `Deleted ${number(outcome.deleted)} of ${counted(count, "file")}.`;
  if (!outcome.failures.length) return notify(report);
  const failures = table(["Not deleted|wraps", "Reason|wraps"], outcome.failures);
  const shown = dialog("Not everything was deleted", [problem(report), failures], [button("Close", () => shown.close())], "large");
}

// Versions of files. Restoring copies a version over its key, so no version is ever removed.
// In a tree, the commit of that copy also brings back the owners, modes and ACLs of the file and of its directories.

import { dialog } from "./dialogs.js";
import { button, empty, h, iconButton, messageOf, notify, refresh, table } from "./dom.js";
import { download, hasCode, listVersions, s3, versioningOf } from "./s3.js";
import { encode } from "./signature.js";
import { bytes, counted } from "./status.js";
import { dateOf, nameOf, printable } from "./values.js";

/** @typedef {import("./s3.js").Version} Version */
/** @typedef {import("./s3.js").Rights} Rights */

/** Unless versioning is enabled, the copy could destroy the present content. */
const REFUSALS = {
  Suspended: "Versioning is suspended, so a restore could destroy the current file. Enable versioning again, or download the version",
  Off: "This bucket keeps no versions",
  Unknown: "This key may not read the bucket's versioning state, which a restore checks first. It needs `s3:GetBucketVersioning`",
};

/** @type {(version: Version, latest: Version) => Promise<void>} */
async function restore({ bucket, key, id }, latest) {
  const versioning = await versioningOf(bucket);
  if (versioning !== "Enabled") throw new Error(REFUSALS[versioning]);
  /** @type {Record<string, string>} */
  const headers = latest.isDeletion ? { "if-none-match": "*" } : { "if-match": latest.etag };
  headers["x-amz-copy-source"] = `/${bucket}/${encode(key)}?versionId=${encode(id)}`;
  await s3("PUT", { bucket, key, headers });
}

/** Restores the newest version below a deletion. @param {Version} deletion */
async function undelete(deletion) {
  const { versions } = await listVersions(deletion.bucket, { prefix: deletion.key });
  const newest = versions.find((version) => version.key === deletion.key && !version.isDeletion);
  if (!newest) throw new Error("No version of this file was found");
  await restore(newest, deletion);
}

/** Resolves to whether a version was restored. @param {{bucket: string, key: string}} file @param {Rights} rights */
export async function showVersions({ bucket, key }, rights) {
  const list = table(["Saved|grow", "Size|number", ""]);
  let page = await listVersions(bucket, { prefix: key });
  const callers = await (await import("./callers.js")).callersOf(bucket, key);
  const [latest] = page.versions;
  let isRestored = false;
  /** @param {Version} version */
  const row = (version) => {
    const by = version.id in callers && h("small", "", "by ", h("bdi", "", printable(callers[version.id])));
    const saved = h("div", "", h("span", "", dateOf(version.modified), " ", version.isLatest && h("span", "tag", "current")), by);
    if (version.isDeletion) return [saved, "deleted", ""];
    const bringBack = async () => {
      await restore(version, latest);
      isRestored = true;
      shown.close();
    };
    const fetchIt = iconButton("download", "Download this version", () => download({ bucket, key, query: { versionId: version.id } }));
    return [saved, bytes(version.size), h("div", "tools", !version.isLatest && rights.write && button("Restore", bringBack), fetchIt)];
  };
  const add = () => {
    list.add(page.versions.filter((version) => version.key === key).map(row));
    more.hidden = page.next?.["key-marker"] !== key;
  };
  const more = button("Show older", async () => {
    page = await listVersions(bucket, page.next ?? {});
    add();
  });
  add();
  const hasHistory = page.versions[1]?.key === key;
  const note = hasHistory ? "Restoring makes a copy the current version. All other versions stay." : "This file has no earlier versions.";
  const shown = dialog(`Versions of ${nameOf(key)}`, [list, h("p", "muted", note)], [more, button("Close", () => shown.close())]);
  await shown.closed;
  if (isRestored) {
    notify(`Restored ${nameOf(key)}.`);
    refresh();
  }
  return isRestored;
}

/** The files in and below a folder whose newest version is a deletion. @type {(bucket: string, prefix: string, rights: Rights) => Promise<void>} */
export async function showDeleted(bucket, prefix, rights) {
  const list = table(["File|grow", ""]);
  const area = h("div");
  /** @type {?Record<string, string>} */
  let next = { prefix };
  /** Each restores one listed file. @type {Set<() => Promise<void>>} */
  const pending = new Set();
  const all = button("Restore all listed", async () => {
    let failure;
    for (const run of pending) {
      if (!shown.node.open) break;
      failure = (await run().catch(messageOf)) ?? failure;
    }
    refresh();
    if (failure) throw new Error(`${counted(pending.size, "file")} did not return. ${failure}`);
  });
  /** @param {Version} file */
  const row = (file) => {
    const path = printable(file.key.slice(prefix.length));
    const open = iconButton("clock", `Versions of ${path}`, async () => (await showVersions(file, rights)) && shown.close());
    const run = async () => {
      await undelete(file);
      pending.delete(run);
      bringBack.replaceWith(h("span", "good", "Restored"));
    };
    pending.add(run);
    const bringBack = button("Restore", async () => {
      await run();
      open.focus();
      refresh();
    });
    bringBack.ariaLabel = `Restore ${path}`;
    return [
      h("div", "", h("bdi", "", path), h("small", "", `Deleted ${dateOf(file.modified)}`)),
      h("div", "tools", rights.write && bringBack, open),
    ];
  };
  const load = async () => {
    const page = await listVersions(bucket, next ?? {}).catch((error) => {
      throw hasCode(error, "AccessDenied") ? new Error("This key may not list versions. It needs `s3:ListBucketVersions`") : error;
    });
    list.add(page.versions.filter((version) => version.isLatest && version.isDeletion && !version.key.endsWith("/")).map(row));
    next = page.next;
    more.hidden = !next;
    // In a tree, only the server knows which files must stay deleted, such as the stale journal of a database.
    all.hidden = !(rights.is_flat && rights.write && pending.size);
    const advice = "Only a bucket with versioning keeps deleted files. A snapshot may still have them.";
    area.replaceChildren(list.rows.length > 1 ? list : empty("clock", next ? "No deleted files so far" : "No deleted files", advice));
  };
  const more = button("Look further", load);
  await load();
  const command = h("code", "", "holdfast versions restore FOLDER --last");
  const hint = h(
    "p",
    "muted",
    "To bring back many files, an administrator uses Restore folder. On a mount, their owner runs ",
    command,
    ".",
  );
  const shown = dialog("Deleted files", [area, !rights.is_flat && hint], [more, all, button("Close", () => shown.close())]);
}

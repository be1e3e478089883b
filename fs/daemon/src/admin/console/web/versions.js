// Versions of files. Restoring copies a version over its key, so no version is ever removed.
// In a tree, the commit of that copy also brings back the owners, modes and ACLs of the file and of its directories.

import { dialog } from "./dialogs.js";
import { button, empty, h, iconButton, notify, refresh, table } from "./dom.js";
import { download, hasCode, listVersions, s3, versioningOf } from "./s3.js";
import { encode } from "./signature.js";
import { bytes } from "./status.js";
import { dateOf, nameOf, printable } from "./values.js";

/** @typedef {import("./s3.js").Version} Version */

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

/** Resolves to whether a version was restored. @param {{bucket: string, key: string}} file */
export async function showVersions({ bucket, key }) {
  const list = table(["Saved|grow", "Size|number", ""]);
  let page = await listVersions(bucket, { prefix: key });
  const [latest] = page.versions;
  let isRestored = false;
  /** @param {Version} version */
  const row = (version) => {
    const saved = h("span", "", dateOf(version.modified), " ", version.isLatest && h("span", "tag", "current"));
    if (version.isDeletion) return [saved, "deleted", ""];
    const bringBack = async () => {
      await restore(version, latest);
      isRestored = true;
      shown.close();
    };
    const fetchIt = iconButton("download", "Download this version", () => download({ bucket, key, query: { versionId: version.id } }));
    return [saved, bytes(version.size), h("div", "tools", !version.isLatest && button("Restore", bringBack), fetchIt)];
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

/** The files in and below a folder whose newest version is a deletion. @type {(bucket: string, prefix: string) => Promise<void>} */
export async function showDeleted(bucket, prefix) {
  const list = table(["File|grow", "Deleted|optional", ""]);
  const area = h("div");
  /** @type {?Record<string, string>} */
  let next = { prefix };
  /** @param {Version} file */
  const row = (file) => {
    const open = button("Versions", async () => (await showVersions(file)) && shown.close());
    return [h("bdi", "", printable(file.key.slice(prefix.length))), dateOf(file.modified), open];
  };
  const load = async () => {
    const page = await listVersions(bucket, next ?? {}).catch((error) => {
      throw hasCode(error, "AccessDenied") ? new Error("This key may not list versions. It needs `s3:ListBucketVersions`") : error;
    });
    list.add(page.versions.filter((version) => version.isLatest && version.isDeletion && !version.key.endsWith("/")).map(row));
    next = page.next;
    more.hidden = !next;
    const advice = "Only a bucket with versioning keeps deleted files. A snapshot may still have them.";
    area.replaceChildren(list.rows.length > 1 ? list : empty("clock", next ? "No deleted files so far" : "No deleted files", advice));
  };
  const more = button("Look further", load);
  await load();
  const command = h("code", "", "holdfast versions restore FOLDER --last");
  const hint = h("p", "muted", "On a mount, ", command, " brings back all files of the latest deletion.");
  const shown = dialog("Deleted files", [area, hint], [more, button("Close", () => shown.close())]);
}

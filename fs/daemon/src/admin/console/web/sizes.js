// What a folder holds, by subfolder or by owner, with the calls of `holdfast du`. The server sends partial sums, which add up here.

import { read } from "./admin.js";
import { dialog } from "./dialogs.js";
import { button, copyable, field, h, problem, select, table } from "./dom.js";
import { bytes, counted } from "./status.js";
import { commandLine, number, printable } from "./values.js";

/** @typedef {{path: string, uid: ?number, bytes: number, files: number, version_bytes: number}} Sum */
/** @typedef {{rows: (Sum & {inode: ?number, raw_path?: number[]})[], skipped: unknown[], next: ?number[]}} Page */

/** The table shows the largest ones. The total covers all. */
const ROWS_MAX = 200;

/** @type {(sum: Sum, part: Sum) => void} */
function add(sum, part) {
  sum.bytes += part.bytes;
  sum.files += part.files;
  sum.version_bytes += part.version_bytes;
}

/**
 * Goes through all pages, unless `stop` ends it.
 * @param {{bucket: string, path: number[], depth: number, by_owner: boolean}} request
 * @param {AbortSignal} stop
 * @param {(files: number) => void} onPage
 */
async function measure(request, stop, onPage) {
  /** @type {Sum} */
  const total = { path: "", uid: null, bytes: 0, files: 0, version_bytes: 0 };
  /** @type {Map<string, Sum>} */
  const groups = new Map();
  const inodes = new Set();
  let skipped = 0;
  /** @type {?number[]} */
  let after = null;
  do {
    /** @type {Page} */
    const page = await read("ListSizes", { ...request, after });
    for (const row of page.rows) {
      if (inodes.has(row.inode)) continue;
      if (row.inode !== null) inodes.add(row.inode);
      const key = JSON.stringify([row.raw_path ?? row.path, row.uid]);
      const group = groups.get(key);
      if (group) add(group, row);
      else groups.set(key, row);
      add(total, row);
    }
    skipped += page.skipped.length;
    after = page.next;
    if (!stop.aborted) onPage(total.files);
  } while (after && !stop.aborted);

  const sums = [...groups.values()].sort((a, b) => b.bytes + b.version_bytes - a.bytes - a.version_bytes);
  return { total, sums, skipped };
}

/** @param {Sum[]} sums */
function folderTable(sums) {
  const rows = sums.map((sum) => [
    sum.path ? h("bdi", "", `${printable(sum.path)}/`) : h("span", "muted", "Files in this folder"),
    bytes(sum.bytes),
    number(sum.files),
  ]);
  return table(["Folder|grow", "Size|number", "Files|number"], rows);
}

/** Without an answer about the names, the ids are enough. @param {Sum[]} sums */
async function ownerTable(sums) {
  /** @type {?{users: string[]}} */
  const names = await read("GetOwnerNames", { users: sums.map(({ uid }) => uid) }).catch(() => null);
  const rows = sums.map((sum, at) => [
    h("bdi", "", names?.users[at] ? `${sum.uid} (${printable(names.users[at])})` : String(sum.uid)),
    bytes(sum.bytes),
    number(sum.files),
    bytes(sum.version_bytes),
  ]);
  return table(["Owner|grow", "Size|number", "Files|number optional", "Versions|number"], rows);
}

/** @type {(result: Awaited<ReturnType<typeof measure>>, byOwner: boolean) => Promise<Node[]>} */
async function describe({ total, sums, skipped }, byOwner) {
  const shown = sums.slice(0, ROWS_MAX);
  const versions = byOwner ? `, and ${bytes(total.version_bytes)} in old versions` : "";
  /** @type {Node[]} */
  const parts = [h("p", "", `${bytes(total.bytes)} in ${counted(total.files, "file")}${versions}.`)];
  if (shown.length) parts.push(byOwner ? await ownerTable(shown) : folderTable(shown));
  if (sums.length > shown.length)
    parts.push(h("p", "muted", `${number(sums.length - shown.length)} more use less. The command shows all.`));
  if (skipped) parts.push(h("p", "muted", `Not counted: ${counted(skipped, "folder")} with too long a path.`));
  return parts;
}

/** @type {(bucket: string, prefix: string) => Promise<void>} */
export async function showSizes(bucket, prefix) {
  const grouping = select(
    "by",
    [
      ["folder", "Folder"],
      ["owner", "Owner, with old versions"],
    ],
    "folder",
  );
  const area = h("div", "plan");
  const line = document.createTextNode("");
  const body = [field("Group by", grouping), area, copyable("The same as a command", line)];
  const shown = dialog(`Sizes in ${printable(`${bucket}/${prefix}`)}`, body, [button("Done", () => shown.close())]);
  let walk = new AbortController();

  const draw = async () => {
    walk.abort();
    walk = new AbortController();
    const { signal } = walk;
    const byOwner = grouping.value === "owner";
    line.data = commandLine("du", [`${bucket}:/${prefix}`], { by: byOwner && "owner" });

    /** @param {number} files */
    const progress = (files) => area.replaceChildren(h("p", "", `Counting: ${counted(files, "file")} so far…`));
    progress(0);
    const request = { bucket, path: [...new TextEncoder().encode(prefix)], depth: byOwner ? 0 : 1, by_owner: byOwner };
    const parts = await measure(request, signal, progress).then(
      (result) => describe(result, byOwner),
      (error) => [problem(error)],
    );
    if (!signal.aborted) area.replaceChildren(...parts);
  };
  grouping.onchange = draw;
  void draw();
  await shown.closed;
  walk.abort();
}

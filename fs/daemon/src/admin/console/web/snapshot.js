// The folders of a snapshot, and restoring from it with the calls of `holdfast snapshot restore`.
// Administration sees names and sizes, but no contents.

import { change, read } from "./admin.js";
import { ask, dialog } from "./dialogs.js";
import { breadcrumbs, button, empty, h, heading, icon, problem, table } from "./dom.js";
import { folderEntry, isFolder, listing } from "./listing.js";
import { mayChange } from "./session.js";
import { counted } from "./status.js";
import { commandLine, dateOf, nameOf, number, printable, restorePath, snapshotLink } from "./values.js";

/** @typedef {{bucket: string, name: string}} Snapshot */
/** @typedef {{restored: number, removed: number, skipped: number, warnings: string[], quotas: {path: string}[], ended_quotas: {path: string}[]}} Effects */

/** @param {Effects} effects */
const remarks = ({ warnings, quotas, ended_quotas }) =>
  [
    ...warnings.map((warning) => `Warning: ${warning}.`),
    ...quotas.map(({ path }) => `The quota of ${path} applies again.`),
    ...ended_quotas.map(({ path }) => `The quota of ${path} ends.`),
  ].map((text) => h("p", "warn", printable(text)));

/** @param {Effects & {replaced: number, changes: {action: string, path: string}[]}} plan */
function describe(plan) {
  const { restored, replaced, removed, changes } = plan;
  const rows = changes.map(({ action, path }) => [h("bdi", "", printable(path)), h("span", action === "remove" ? "bad" : "", action)]);
  const unlisted = restored + removed - rows.length;
  return h(
    "div",
    "",
    h("p", "", h("b", "", `${number(restored - replaced)} to create, ${number(replaced)} to replace, ${number(removed)} to remove.`)),
    ...remarks(plan),
    rows.length > 0 && table(["Path|grow", "Change"], rows),
    unlisted > 0 && h("p", "muted", `And ${number(unlisted)} more.`),
  );
}

/** @type {(snapshot: Snapshot, key: string) => Promise<void>} */
async function restore({ bucket, name }, key) {
  const request = { bucket, name, path: restorePath(key) };
  const area = h("div", { className: "plan", role: "status" }, "Comparing with the bucket…");
  let isPreviewed = false;
  const planning = new AbortController();
  read("PlanRestore", request, planning.signal).then(
    (plan) => {
      area.replaceChildren(describe(plan));
      isPreviewed = true;
    },
    (error) => area.replaceChildren(problem(error)),
  );
  const removal = !key || isFolder({ key }) ? "Files that were added since the snapshot are removed. " : "";
  const note = `${removal}A new snapshot keeps the present state, so you can undo the restore.`;
  /** @type {Effects & {before: string, before_expires_ns: ?number} | undefined} */
  const result = await ask({
    title: `Restore ${nameOf(key || bucket)} from ${printable(name)}?`,
    body: [area, h("p", "muted", note)],
    action: "Restore",
    isDestructive: true,
    command: () => commandLine("snapshot restore", [bucket, name], { path: key }),
    submit: async () => {
      if (!isPreviewed) throw new Error("A restore needs its preview first");
      return change("RestoreSnapshot", request);
    },
  });
  planning.abort();
  if (!result) return;
  const before = h("a", { href: snapshotLink(bucket, result.before) }, result.before);
  const until = result.before_expires_ns ? ` until ${dateOf(result.before_expires_ns / 1e6)}` : "";
  const body = [
    h("p", "", `${number(result.restored)} restored, ${number(result.removed)} removed.`),
    result.skipped > 0 && problem(`The restore left ${counted(result.skipped, "name")} alone that changed meanwhile`),
    ...remarks(result),
    h("p", "", "The snapshot ", before, ` has the previous state${until}.`),
  ];
  const shown = dialog(`Restored ${nameOf(key || bucket)}`, body, [button("Done", () => shown.close(), "primary")]);
}

/** @type {(snapshot: Snapshot, prefix: string, after?: number[]) => Promise<import("./listing.js").Page>} */
async function list(snapshot, prefix, after) {
  const { bucket } = snapshot;
  /** @type {{directories: string[], files: {path: string, bytes: number, modified_ns: number}[], next: ?number[]}} */
  const { directories, files, next } = await read("ListSnapshotFiles", { ...snapshot, prefix, after });
  const entries = files.map((file) => ({ bucket, key: file.path, size: file.bytes, etag: "", modified: file.modified_ns / 1e6 }));
  return {
    entries: [...directories.map((key) => folderEntry(bucket, key)), ...entries.filter((entry) => !isFolder(entry))],
    next: next && (() => list(snapshot, prefix, next)),
  };
}

/** @type {(root: HTMLElement, snapshot: Snapshot, prefix: string) => Promise<void>} */
export async function snapshotPage(root, snapshot, prefix) {
  const { bucket, name } = snapshot;
  /** @param {string} folder */
  const linkTo = (folder) => snapshotLink(bucket, name, folder);
  const title = breadcrumbs(h("a", { href: `#/buckets/${encodeURIComponent(bucket)}` }, printable(bucket)), name, prefix, linkTo);
  title.append(" ", h("span", "tag", "snapshot"));
  root.append(heading(title, mayChange() && button(`Restore this ${prefix ? "folder" : "bucket"}`, () => restore(snapshot, prefix))));
  /** @param {import("./s3.js").Entry} entry */
  const cells = (entry) => {
    const label = h("bdi", "", nameOf(entry.key));
    const action = button("Restore", () => restore(snapshot, entry.key));
    action.ariaLabel = `Restore ${nameOf(entry.key)}`;
    return {
      name: isFolder(entry)
        ? h("a", { className: "name folder", href: linkTo(entry.key) }, icon("folder"), label)
        : h("span", "name", icon("file"), label),
      tools: h("div", "", mayChange() && action),
    };
  };
  const content = await listing({ list: (start) => list(snapshot, prefix + start), cells, actions: [] });
  root.append(h("div", "panel", content ?? empty("clock", "No files", "The snapshot has no files in this folder.")));
}

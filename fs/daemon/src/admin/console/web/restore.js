// Restores a folder from its versions, with the calls of `holdfast versions restore`. The preview is the server's dry run.

import { change, read } from "./admin.js";
import { ask, dialog } from "./dialogs.js";
import { button, field, h, input, notify, problem, refresh, select, table } from "./dom.js";
import { bytes, counted } from "./status.js";
import { commandLine, dateOf, nameOf, number, printable, restorePath } from "./values.js";

/** @typedef {{path: string, kind: string, bytes: number, created_ns: number, outcome: string, reason?: string, nearest?: boolean, incomplete: boolean}} Version */
/** @typedef {{bucket: string, path: number[], at_ns?: number, overwrite: boolean, last: boolean}} Choice */

/** A table shows this many paths. The counts cover all. */
const ROWS_MAX = 200;
/** @type {Record<string, string>} */
const OUTCOMES = {
  restored: "Returns",
  overwritten: "Replaces the present file",
  changed: "Stays, with its present contents",
  blocked: "Something else has this name",
  skipped: "Skipped",
  withheld: "Withheld",
  kept: "Stays",
};

/** @param {Version} version */
function row({ path, kind, outcome, reason, nearest, incomplete, created_ns }) {
  const notes = [reason, nearest && `the nearest version is of ${dateOf(created_ns / 1e6)}`, incomplete && "its writer was cut off"];
  return [
    h("bdi", "", printable(path), kind === "directory" && "/"),
    h("div", "", OUTCOMES[outcome] ?? outcome, h("small", "", notes.filter(Boolean).join("; "))),
  ];
}

/**
 * Goes through all pages, unless `stop` ends it. Only a dry run is ended within a page.
 * @param {Choice} choice @param {boolean} dry_run @param {AbortSignal} stop @param {(paths: number) => void} [onPage]
 */
async function pass({ last, ...choice }, dry_run, stop, onPage) {
  /** @type {(method: string, request: object, stop: AbortSignal) => Promise<any>} */
  const send = dry_run ? read : change;
  const sums = { paths: 0, files: 0, bytes: 0, folders: 0, left: 0, older: 0 };
  /** @type {Record<"plain" | "notable", Version[]>} */
  const listed = { plain: [], notable: [] };
  /** @type {?number[]} */
  let after = null;
  do {
    /** @type {object} */
    const request = { ...choice, dry_run, after, all_outcomes: true };
    /** @type {{versions: Version[], next: ?number[], older: number}} */
    const page = await (last ? send("RestoreSelectedVersions", { request, last }, stop) : send("RestoreVersions", request, stop));
    for (const version of page.versions) {
      const returns = version.outcome === "restored" || version.outcome === "overwritten";
      const kind = !returns ? "left" : version.kind === "directory" ? "folders" : "files";
      sums[kind] += 1;
      if (kind === "files") sums.bytes += version.bytes;
      const list = !returns || version.reason || version.nearest || version.incomplete ? listed.notable : listed.plain;
      if (list.length < ROWS_MAX) list.push(version);
    }
    sums.paths += page.versions.length;
    sums.older += page.older;
    after = page.next;
    onPage?.(sums.paths);
  } while (after && !stop.aborted);
  const amount = `${counted(sums.files, "file")} (${bytes(sums.bytes)}) and ${counted(sums.folders, "folder")}`;
  return { ...sums, ...listed, amount, isComplete: !after };
}

/** @param {Awaited<ReturnType<typeof pass>>} plan */
function describe({ paths, amount, left, older, notable, plain }) {
  const rows = [...notable, ...plain].slice(0, ROWS_MAX).map(row);
  return h(
    "div",
    "",
    h("p", "", paths ? `This restores ${amount}.` : "There is nothing to restore.", left > 0 && ` It leaves ${counted(left, "path")}.`),
    paths > 0 && table(["Path|grow", "Result|wraps"], rows),
    paths > rows.length && h("p", "muted", `And ${number(paths - rows.length)} more.`),
    older > 0 && h("p", "muted", `Earlier deletions removed ${counted(older, "more name")}.`),
  );
}

/** @type {(bucket: string, prefix: string) => Promise<void>} */
export async function restoreFolder(bucket, prefix) {
  const path = restorePath(prefix);
  const target = select("target", [
    ["last", "The latest deletion"],
    ["all", "All deleted files"],
    ["at", "The files of a time"],
  ]);
  const time = input("time", { type: "datetime-local", step: "1" });
  const overwrite = input("overwrite", { type: "checkbox" });
  const timeField = field("Time", time);
  const area = h("div", { className: "plan", role: "status" });
  const timeMs = () => (target.value === "at" && time.value ? new Date(time.value).getTime() : undefined);
  /** Only a choice whose preview is in sight can be submitted. @type {?Choice} */
  let previewed = null;
  let planning = new AbortController();

  const preview = async () => {
    planning.abort();
    planning = new AbortController();
    const { signal } = planning;
    const ms = timeMs();
    const lacksTime = target.value === "at" && ms === undefined;
    previewed = null;
    timeField.hidden = target.value !== "at";
    area.replaceChildren(h("p", "", lacksTime ? "Choose a time." : "Looking through the versions…"));
    if (lacksTime) return;
    const choice = { bucket, path, at_ns: ms && ms * 1e6, overwrite: overwrite.checked, last: target.value === "last" };
    try {
      if (ms !== undefined && !(ms > 0 && ms * 1e6 < 2 ** 63)) throw new Error("Choose a year from 1970 to 2261");
      const plan = await pass(choice, true, signal);
      if (signal.aborted) return;
      area.replaceChildren(describe(plan));
      if (plan.files + plan.folders > 0) previewed = choice;
    } catch (error) {
      if (!signal.aborted) area.replaceChildren(problem(error));
    }
  };
  /** @param {AbortSignal} closed */
  const submit = async (closed) => {
    if (!previewed) throw new Error("The preview shows nothing to restore");
    return pass(previewed, false, closed, (paths) => area.replaceChildren(h("p", "", `Restoring: ${counted(paths, "path")} so far…`)));
  };
  const command = () => {
    const ms = timeMs();
    const value = target.value !== "at" || (ms ? new Date(ms).toISOString().replace(".000", "") : "TIME");
    return commandLine("versions restore", [`${bucket}:/${prefix}`], { [target.value]: value, overwrite: overwrite.checked });
  };
  for (const control of [target, time, overwrite]) control.onchange = preview;
  void preview();
  const undoesEdits = h("label", "check", overwrite, "Replace present files. They stay as versions");
  const body = [field("Bring back", target), timeField, undoesEdits, area];
  const result = await ask({ title: `Restore ${nameOf(prefix || bucket)}`, body, action: "Restore", command, submit });
  planning.abort();
  if (!result) return;
  refresh();
  const report = `Restored ${result.amount}${result.isComplete ? "" : " before you cancelled"}.`;
  if (!result.notable.length) return notify(report);
  const notes = [h("p", "", report), table(["Path|grow", "Result|wraps"], result.notable.map(row))];
  const shown = dialog("Some paths did not return as they were", notes, [button("Close", () => shown.close())]);
}

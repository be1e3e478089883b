// The administration of buckets: their usage, quotas, snapshots and schedules. No form here deletes data.

import { change, read } from "./admin.js";
import { ask } from "./dialogs.js";
import { button, empty, field, h, heading, icon, input, marks, notify, refresh, select, table } from "./dom.js";
import { versionsSection } from "./keeping.js";
import { ownersSection } from "./owners.js";
import { rulesSections } from "./rules.js";
import { mayChange, session } from "./session.js";
import { bytes, counted, usageCells } from "./status.js";
import { commandLine, dateOf, exactSize, filesLink, number, parseBytes, parseCount, printable, snapshotLink } from "./values.js";

/** @typedef {import("./status.js").Usage} Usage */
/** @typedef {Usage & {name: string, code: string, shape: string, warning?: string, marks?: string[]}} Bucket */
/** @typedef {Usage & {path: string}} Quota */
/** @typedef {{name: string, created_ns: number, every_s: ?number, expires_ns: ?number, unique_bytes: ?number}} Snapshot */
/** @typedef {{every_s: number, keep_s: number}} Schedule */

const UNITS = /** @type {const} */ ([
  [604800, "week", "w"],
  [86400, "day", "d"],
  [3600, "hour", "h"],
  [60, "minute", "min"],
  [1, "second", "s"],
]);
const POSTPONEMENTS_MAX = 20;

/** @param {number} seconds */
function duration(seconds) {
  const [size, word, suffix] = UNITS.find(([unit]) => seconds % unit === 0) ?? UNITS[4];
  return { words: counted(seconds / size, word), flag: `${seconds / size}${suffix}` };
}

/** Shows a form, and afterwards the sentence that it returns and the changed page. @param {Parameters<typeof ask<string>>[0]} form */
async function administer(form) {
  const report = await ask(form);
  if (!report) return;
  notify(report);
  refresh();
}

function createBucket() {
  const name = input("name", { required: true });
  const code = input("code", { placeholder: "The cluster's default" });
  const request = () => ({ name: name.value.trim(), code: code.value.replace(/\s/g, "") });
  return administer({
    title: "Create a bucket",
    body: [
      field("Name", name, "3 to 63 lower-case letters, digits, dots and hyphens. The bucket can be mounted and used over S3."),
      field("Erasure code", code, "Data and parity shards, such as 4+2."),
    ],
    action: "Create",
    command: () => commandLine("bucket create", [request().name || "NAME"], { code: request().code }),
    submit: () => change("CreateBucket", request()).then(() => `Created the bucket ${request().name}.`),
  });
}

/** @param {HTMLElement} root */
export async function bucketsPage(root) {
  /** @type {{buckets: Bucket[]}} */
  const { buckets } = await read("ListBuckets");
  const rows = buckets.map((bucket) => {
    const [used, , limits, fill] = usageCells(bucket);
    const link = h("a", { className: "name", href: `#/buckets/${encodeURIComponent(bucket.name)}` }, icon("bucket"), bucket.name);
    const name = h("div", "marked", link, ...marks(bucket.marks));
    return [name, bucket.code, bucket.shape, used, bucket.files === null ? null : number(bucket.files), h("div", "", limits ?? "–", fill)];
  });
  const head = ["Name|grow", "Code|optional", "Shape|optional", "Used|number", "Files|number", "Quota|optional"];
  const content = rows.length
    ? table(head, rows)
    : empty("bucket", "No buckets yet", "A bucket holds files, for mounts and for S3 clients.");
  root.append(heading("Buckets", mayChange() && button("Create bucket", createBucket, "primary", "plus")), h("div", "panel", content));
}

/** @type {(bucket: string, old?: Quota) => Promise<void>} */
function setQuota(bucket, old) {
  const path = input("path", { value: old?.path.replace(/^\//, "") ?? "", placeholder: "The whole bucket", readOnly: Boolean(old) });
  const size = input("bytes", { value: old?.quota?.bytes ? exactSize(old.quota.bytes) : "", placeholder: "Such as 100G" });
  const files = input("files", { value: String(old?.quota?.files ?? ""), placeholder: "Such as 500k" });
  const folder = () => (old ? path.value : path.value.trim());
  // A field that was always empty leaves its limit alone, because the folder may have a quota that this form does not show.
  /** @param {HTMLInputElement} limit */
  const typed = (limit) => limit.value.trim() || (old ? "none" : "");
  const submit = async () => {
    if (!typed(size) && !typed(files)) throw new Error("Give a size, a number of files, or both");
    const limits = { bytes: typed(size) ? parseBytes(size.value) : null, files: typed(files) ? parseCount(files.value) : null };
    for (let tries = 0; tries < POSTPONEMENTS_MAX; tries++) {
      const { postponed, quota } = await change("SetQuota", { bucket, path: [...new TextEncoder().encode(folder())], ...limits });
      if (!postponed) return quota ? "The quota is set." : "The quota is removed.";
      await new Promise((resolve) => setTimeout(resolve, 500));
    }
    throw new Error("The bucket's files are still being counted, and nothing has changed. Try again later");
  };
  const hint = `Nothing is deleted if the usage is above a limit.${old ? " An empty field removes its limit." : ""}`;
  return administer({
    title: old ? "Change the quota" : "Set a quota",
    body: [field("Folder", path), h("div", "row", field("Size", size), field("Files and folders", files)), h("p", "muted", hint)],
    action: "Save",
    command: () => commandLine("quota set", [bucket], { path: folder(), bytes: typed(size), files: typed(files).replaceAll(" ", "") }),
    submit,
  });
}

/** @param {string} bucket */
function takeSnapshot(bucket) {
  const name = input("name", { required: true, value: new Date().toISOString().replace(/[-:]|\.\d+/g, "") });
  return administer({
    title: "Take a snapshot",
    body: [field("Name", name, "The snapshot is read-only, and appears in `.snapshots` on every mount of the bucket.")],
    action: "Take snapshot",
    command: () => commandLine("snapshot create", [bucket, name.value.trim()]),
    submit: () => change("CreateSnapshot", { bucket, name: name.value.trim() }).then(() => `Took the snapshot ${name.value.trim()}.`),
  });
}

/** @param {string} bucket */
function addSchedule(bucket) {
  const every = select(
    "every",
    [900, 3600, 21600, 86400, 604800].map((seconds) => [String(seconds), duration(seconds).words]),
    "86400",
  );
  const count = input("keep", { type: "number", required: true, min: "1", max: "9999", value: "7" });
  const unit = select(
    "unit",
    UNITS.slice(0, 3).map(([seconds, word]) => [String(seconds), `${word}s`]),
    "86400",
  );
  const wanted = () => ({ every_s: Number(every.value), keep_s: Number(count.value) * Number(unit.value) });
  const submit = async () => {
    const { every_s, keep_s } = wanted();
    /** @type {[{schedules: Schedule[]}, {snapshots: Snapshot[]}]} */
    const [{ schedules }, { snapshots }] = await Promise.all([read("ListSchedules", { bucket }), read("ListSnapshots", { bucket })]);
    const isNoShorter = schedules.some((old) => old.every_s === every_s && old.keep_s <= keep_s);
    if (!isNoShorter && snapshots.some((snapshot) => snapshot.every_s === every_s)) {
      throw new Error("This time could delete snapshots that the schedule has taken. Use the command, which lists them first");
    }
    await change("SetSchedule", { bucket, every_ms: every_s * 1000, keep_ms: keep_s * 1000 });
    return "The schedule is set.";
  };
  return administer({
    title: "Schedule snapshots",
    body: [
      field("Take one every", every, "A bucket has one schedule for each interval."),
      h("div", "row", field("Keep each for", count), field("Unit", unit)),
    ],
    action: "Save",
    command: () =>
      commandLine("snapshot schedule", [bucket], { every: duration(wanted().every_s).flag, keep: duration(wanted().keep_s).flag }),
    submit,
  });
}

/** @type {(bucket: string, schedule: Schedule) => Promise<void>} */
function removeSchedule(bucket, { every_s }) {
  return administer({
    title: "Remove the schedule?",
    body: [h("p", "", "It takes no further snapshots. Those that it has taken stay.")],
    action: "Remove",
    command: () => commandLine("snapshot schedule", [bucket], { every: duration(every_s).flag, remove: true }),
    submit: () => change("SetSchedule", { bucket, every_ms: every_s * 1000 }).then(() => "The schedule is removed."),
  });
}

/** @type {(title: string, action: Node, head: string[], rows: import("./dom.js").Child[][], absence: string) => HTMLElement} */
const section = (title, action, head, rows, absence) =>
  h(
    "section",
    "panel",
    h("header", "", h("h2", "", title), mayChange() && action),
    rows.length ? table(head, rows) : h("p", "absence", absence),
  );

/** @type {(root: HTMLElement, name: string) => Promise<void>} */
export async function bucketPage(root, name) {
  const title = h("span", "crumbs", h("a", { href: "#/buckets" }, "Buckets"), h("span", "muted", " / "), printable(name));
  root.append(heading(title, session.key && h("a", { className: "button", href: filesLink(name) }, icon("folder"), "Browse files")));
  /** @type {Bucket & {versions?: import("./keeping.js").KeptVersions}} */
  const bucket = await read("GetBucket", { name });
  /** @param {string} list */
  const rowsOf = (list) => read(`List${list}`, { bucket: name });
  /** @type {[{quotas: Quota[]}, {snapshots: Snapshot[]}, {schedules: Schedule[]}]} */
  const [{ quotas }, { snapshots }, { schedules }] = await Promise.all([rowsOf("Quotas"), rowsOf("Snapshots"), rowsOf("Schedules")]);
  const [owners, rules] = await Promise.all([ownersSection(name), rulesSections(name, bucket.versions)]);
  title.append(...marks(bucket.marks));

  const facts = {
    Used: bucket.bytes === null ? "counting" : bytes(bucket.bytes),
    Files: bucket.files === null ? "counting" : number(bucket.files),
    "Erasure code": bucket.code,
    Shape: bucket.shape,
  };
  const quotaRows = quotas.map((quota) => {
    const [used, , limits, fill] = usageCells(quota);
    const place = quota.path === "/" ? "The whole bucket" : printable(quota.path);
    return [
      place,
      `${used}, ${counted(quota.files ?? 0, "file")}`,
      h("div", "", limits, fill),
      mayChange() && button("Change", () => setQuota(name, quota)),
    ];
  });
  const scheduleRows = schedules.map((schedule) => [
    duration(schedule.every_s).words,
    duration(schedule.keep_s).words,
    mayChange() && button("Remove", () => removeSchedule(name, schedule)),
  ]);
  const snapshotRows = snapshots
    .toReversed()
    .map((snapshot) => [
      h("a", { href: snapshotLink(name, snapshot.name) }, h("bdi", "", printable(snapshot.name))),
      dateOf(snapshot.created_ns / 1e6),
      snapshot.unique_bytes === null ? null : bytes(snapshot.unique_bytes),
      snapshot.expires_ns ? dateOf(snapshot.expires_ns / 1e6) : snapshot.every_s ? "By its schedule" : "Never",
    ]);
  root.append(
    h("div", "facts", ...Object.entries(facts).map(([label, value]) => h("div", "card", h("h2", "", label), h("p", "figure", value)))),
    bucket.warning ? h("p", "warn", `Warning: ${bucket.warning}`) : "",
    versionsSection(bucket, rules.lifecycle),
    section(
      "Quotas",
      button("Set quota", () => setQuota(name)),
      ["Folder|grow", "Used|optional", "Limit|wraps", ""],
      quotaRows,
      "No quota. The bucket can grow until the cluster is full.",
    ),
    owners,
    section(
      "Snapshot schedules",
      button("Add schedule", () => addSchedule(name)),
      ["Every", "Kept for|grow", ""],
      scheduleRows,
      "No schedule yet. A schedule takes snapshots regularly, and lets the old ones expire.",
    ),
    section(
      "Snapshots",
      button("Take snapshot", () => takeSnapshot(name)),
      ["Name|grow", "Taken|date", "Own data|number optional", "Expires|optional"],
      snapshotRows,
      "No snapshots yet. A snapshot keeps the bucket as it is now, without copying data.",
    ),
    ...rules.panels,
  );
}

// The usage and the quotas of a bucket's users and groups. The cluster knows only their ids, and the console's host supplies names.

import { change, read } from "./admin.js";
import { ask } from "./dialogs.js";
import { button, field, h, input, messageOf, notify, refresh, select, table } from "./dom.js";
import { mayChange } from "./session.js";
import { counted, usageCells } from "./status.js";
import { commandLine, exactSize, parseBytes, parseCount, printable } from "./values.js";

/** @typedef {{bytes: ?number, files: ?number}} Limits */
/** @typedef {{kind: string, id: ?number, bytes: number, files: number, quota: ?Limits, own: ?Limits, counting: boolean, name?: string}} Owner */

/** The page shows the default, and the largest of the others. */
const ROWS_MAX = 100;
const ID_MAX = 2 ** 32 - 2;
const KINDS = ["default", "user", "group"];

/** @param {Owner} owner */
const nameOf = ({ kind, id }) => (kind === "default" ? "Each user" : `${kind === "user" ? "User" : "Group"} ${id}`);

/** A limit that overrides the default and limits nothing is too large for a number here. @param {?number | undefined} limit */
const isExempt = (limit) => (limit ?? 0) > Number.MAX_SAFE_INTEGER;

/** @type {(bucket: string, old?: Owner) => Promise<void>} */
async function setQuota(bucket, old) {
  /** @type {(limit: ?number | undefined, show: (limit: number) => string) => string} */
  const shown = (limit, show) => (isExempt(limit) ? "unlimited" : limit ? show(limit) : "");
  const kind = select(
    "kind",
    [
      ["user", "One user"],
      ["group", "One group"],
      ["default", "Each user except root"],
    ],
    old?.kind ?? "user",
  );
  const id = input("id", { value: String(old?.id ?? ""), placeholder: "Such as 1001", readOnly: Boolean(old) });
  const size = input("bytes", { value: shown(old?.own?.bytes, exactSize), placeholder: "Such as 100G" });
  const files = input("files", { value: shown(old?.own?.files, String), placeholder: "Such as 500k" });
  kind.disabled = Boolean(old);

  /** @param {HTMLInputElement} limit */
  const typed = (limit) => limit.value.trim() || (old ? "none" : "");
  /** @type {(limit: HTMLInputElement, former: ?number | undefined, parse: (text: string) => number) => ?number} */
  const parsed = (limit, former, parse) => {
    if (typed(limit).toLowerCase() !== "unlimited") return typed(limit) ? parse(limit.value) : null;
    if (isExempt(former)) return null;
    throw new Error("Give a limit, or run the command below to exempt a user from the default");
  };
  const submit = async () => {
    const isDefault = kind.value === "default";
    const isId = /^\d+$/.test(id.value.trim()) && Number(id.value) <= ID_MAX;
    if (!isDefault && !isId) throw new Error("Give the numeric id, as `id NAME` prints it on a machine that mounts the bucket");
    if (!typed(size) && !typed(files)) throw new Error("Give a size, a number of files, or both");

    const limits = { bytes: parsed(size, old?.own?.bytes, parseBytes), files: parsed(files, old?.own?.files, parseCount) };
    const reply = await change("SetOwnerQuota", { bucket, kind: kind.value, id: isDefault ? null : Number(id.value), ...limits });
    if (reply.postponed) throw new Error("The bucket's files are still being counted, and nothing has changed. Try again later");
    return reply.quota?.own ? "The quota is set." : "The quota is removed.";
  };

  /** @type {() => Record<string, string | boolean>} */
  const whose = () => (kind.value === "default" ? { "default-user": true } : { [kind.value]: id.value.trim() || "ID" });
  const hint = `Nothing is deleted if the usage is above a limit.${old ? " An empty field removes its limit." : ""}`;
  const report = await ask({
    title: old ? `Change the quota of ${nameOf(old).toLowerCase()}` : "Limit a user or a group",
    body: [
      h("div", "row", field("Applies to", kind), field("Numeric id", id)),
      h("div", "row", field("Size", size), field("Files and folders", files)),
      h("p", "muted", hint),
    ],
    action: "Save",
    command: () => commandLine("quota set", [bucket], { ...whose(), bytes: typed(size), files: typed(files).replaceAll(" ", "") }),
    submit,
  });
  if (!report) return;
  notify(report);
  refresh();
}

/** @param {string} bucket */
async function listOwners(bucket) {
  /** @type {Owner[]} */
  const owners = [];
  let start = null;
  do {
    /** @type {{quotas: Owner[], next: ?string}} */
    const page = await read("ListOwnerQuotas", { bucket, start });
    owners.push(...page.quotas);
    start = page.next;
  } while (start);
  return owners;
}

/** Without an answer, the ids are enough. @param {Owner[]} owners */
async function addNames(owners) {
  const [users, groups] = ["user", "group"].map((kind) => owners.filter((owner) => owner.kind === kind));
  /** @type {?Record<"users" | "groups", string[]>} */
  const names = await read("GetOwnerNames", { users: users.map(({ id }) => id), groups: groups.map(({ id }) => id) }).catch(() => null);
  for (const [at, user] of users.entries()) user.name = names?.users[at];
  for (const [at, group] of groups.entries()) group.name = names?.groups[at];
}

/** @type {(bucket: string, owners: Owner[]) => Promise<Node[]>} */
async function listing(bucket, owners) {
  if (!owners.length) return [h("p", "absence", "No such quota. With the first one, the bucket counts what each user and group stores.")];

  const largest = owners.toSorted((a, b) => Number(b.id === null) - Number(a.id === null) || b.bytes - a.bytes).slice(0, ROWS_MAX);
  await addNames(largest);
  const rows = largest
    .toSorted((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind))
    .map((owner) => {
      const [used, , limits, fill] = usageCells(owner);
      const isDefault = owner.id === null;
      const name = owner.name ? `${nameOf(owner)} (${printable(owner.name)})` : nameOf(owner);
      const usage = isDefault ? null : `${used}, ${counted(owner.files, "file")}${owner.counting ? " (counting)" : ""}`;
      return [
        h("div", "", h("span", "", name), h("small", "narrow", usage)),
        usage,
        h("div", "", limits ?? "–", isDefault ? "" : fill),
        mayChange() && button("Edit", () => setQuota(bucket, owner)),
      ];
    });
  const rest = owners.length - rows.length;
  const more = rest ? [h("p", "absence", `${rest} more use less. The command holdfast quota list shows all.`)] : [];
  return [table(["Owner|grow", "Used|wraps optional", "Limit|wraps", ""], rows), ...more];
}

/** A failed listing must not hide the rest of the page. @param {string} bucket */
export async function ownersSection(bucket) {
  const content = await listOwners(bucket).then(
    (owners) => listing(bucket, owners),
    (error) => [h("p", "absence", messageOf(error))],
  );
  const action = mayChange() && button("Limit an owner", () => setQuota(bucket));
  return h("section", "panel", h("header", "", h("h2", "", "Users and groups"), action), ...content);
}

// The switch that makes a bucket keep versions, with the call of `holdfast bucket set --keep-versions`.

import { change } from "./admin.js";
import { ask } from "./dialogs.js";
import { button, field, h, input, messageOf, notify, refresh } from "./dom.js";
import { restoreFolder } from "./restore.js";
import { mayChange } from "./session.js";
import { bytes, counted } from "./status.js";
import { commandLine, printable } from "./values.js";

/** @typedef {{days: ?number, suspended: boolean, bytes: ?number}} KeptVersions */

/** @type {(bucket: string, old?: KeptVersions) => Promise<void>} */
export async function keep(bucket, old) {
  const days = input("days", { type: "number", min: "1", max: "3650", value: String(old ? (old.days ?? "") : 30) });
  const risk = h("span");
  const confirmed = input("confirmed", { type: "checkbox" });
  const consent = h("label", { className: "check bad", hidden: true }, confirmed, risk);
  // The consent covers only the time that its sentence names.
  days.oninput = () => {
    confirmed.checked = false;
    consent.hidden = true;
  };
  const submit = async () => {
    /** @type {{risks: string[], warnings: string[]}} */
    const { risks, warnings } = await change("KeepVersions", { bucket, days: Number(days.value) || null, confirmed: confirmed.checked });
    if (!risks.length) return warnings;
    risk.textContent = risks.map(messageOf).join(" ");
    consent.hidden = false;
    throw new Error("Nothing has changed yet. Tick the box to accept the loss");
  };
  const hint = "Leave it empty to keep them until they are purged. They take space, and a deleted secret stays readable meanwhile.";
  const warnings = await ask({
    title: "Keep versions",
    body: [field("Days to keep deleted and overwritten files", days, hint), consent],
    action: "Save",
    command: () => commandLine("bucket set", [bucket], { "keep-versions": days.value ? `${Number(days.value)}d` : "forever" }),
    submit,
  });
  if (!warnings) return;
  notify(["The bucket keeps versions", ...warnings].map(messageOf).join(" "), warnings.length > 0);
  refresh();
}

/** @param {string} bucket */
async function suspend(bucket) {
  const text =
    "Old versions stay until they expire or are purged. But the next change of a file destroys its contents from before versioning.";
  const isDone = await ask({
    title: "Stop keeping versions?",
    body: [h("p", "", text)],
    action: "Stop",
    isDestructive: true,
    command: () => commandLine("bucket set", [bucket], { "keep-versions": "off" }),
    submit: () => change("KeepVersions", { bucket, suspend: true }),
  });
  if (isDone) refresh();
}

/** @param {KeptVersions} [kept] */
function describe(kept) {
  if (!kept) return "Off. Only a snapshot can bring back a deleted or overwritten file.";
  const period = kept.days === null ? "until they are purged" : `for ${counted(kept.days, "day")}`;
  return `${kept.suspended ? "Suspended" : "On"}. Old versions stay ${period}${kept.bytes === null ? "" : `, and take ${bytes(kept.bytes)}`}.`;
}

/** @type {(bucket: {name: string, shape: string, versions?: KeptVersions}, rules: import("./rules.js").LifecycleRule[]) => HTMLElement} */
export function versionsSection({ name: bucket, shape, versions: kept }, rules) {
  const isOn = kept?.suspended === false;
  const toggle = button("", () => (isOn ? suspend(bucket) : keep(bucket, kept)), "switch");
  Object.assign(toggle, { role: "switch", ariaLabel: "Keep versions", ariaChecked: String(isOn) });
  const actions = isOn
    ? [shape === "tree" && button("Restore", () => restoreFolder(bucket, "")), button("Set time", () => keep(bucket, kept))]
    : [];
  const top = h("header", "", h("h2", "", "Versions"), mayChange() && h("div", "inline", ...actions, toggle));
  // The period covers only the rules for all keys that spare no version.
  const others = rules.filter(({ effect }) => /^(keys .*delete old versions|all keys.*except the newest)/s.test(effect));
  const exceptions = others.map(({ id, effect }) => kept && h("p", "absence", printable(`But the rule ${id} covers ${effect}.`)));
  return h("section", { className: "panel", id: "versions" }, top, h("p", "absence", describe(kept)), ...exceptions);
}

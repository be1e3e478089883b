// What a bucket does: its policy, lifecycle rules, lock, CORS rules, events and replication. Changes are S3 requests of the user's key.

import { read } from "./admin.js";
import { ask } from "./dialogs.js";
import { button, field, h, messageOf, notify, refresh, table } from "./dom.js";
import { keep } from "./keeping.js";
import { editRule, removeRule } from "./lifecycle.js";
import { hasCode, s3 } from "./s3.js";
import { mayChange, session } from "./session.js";
import { printable } from "./values.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {import("./keeping.js").KeptVersions} KeptVersions */
/** @typedef {{id: string, effect: string}} LifecycleRule */
/** @typedef {Record<"access" | "cors" | "events" | "replication", string[]>} Phrases */
/** @typedef {Phrases & {policy: ?string, lock: ?string, lifecycle: LifecycleRule[]}} Rules */

/** @param {string} bucket */
async function storedPolicy(bucket) {
  try {
    return (await s3("GET", { bucket, query: { policy: "" } })).responseText;
  } catch (error) {
    if (hasCode(error, "NoSuchBucketPolicy")) return "";
    throw error;
  }
}

/** The gateway refuses it until it names a key that exists. @param {string} bucket */
function example(bucket) {
  const Statement = [{ Effect: "Allow", Principal: { AWS: "ACCESS_KEY" }, Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` }];
  return JSON.stringify({ Version: "2012-10-17", Statement }, null, 2);
}

/** @param {string} bucket */
async function editPolicy(bucket) {
  const old = await storedPolicy(bucket);
  const text = h("textarea", { name: "policy", rows: 16, spellcheck: false, value: old || example(bucket) });
  text.setSelectionRange(0, 0);
  const submit = async () => {
    if ((await storedPolicy(bucket)) !== old) throw new Error("The policy has changed since this form was opened. Open it again");
    const isRemoval = !text.value.trim();
    await s3(isRemoval ? "DELETE" : "PUT", { bucket, query: { policy: "" }, body: isRemoval ? undefined : text.value });
    return isRemoval ? "The policy is removed." : "The policy is set.";
  };

  const hint = "A statement for the principal `*` makes the bucket public. An empty text removes the policy.";
  const label = old ? "Policy, as JSON" : "No policy yet. This example lets one key read";
  const report = await ask({ title: "Edit the policy", body: [field(label, text, hint)], action: "Save", submit });
  if (!report) return;
  notify(report);
  refresh();
}

/** @type {(id: string, title: string, action: Child, ...content: Child[]) => HTMLElement} */
const panel = (id, title, action, ...content) =>
  h("section", { className: "panel", id }, h("header", "", h("h2", "", title), action), ...content);

/** @param {string} text */
const note = (text) => h("p", "absence", text);

/** @type {(bucket: string, rules: Rules, kept?: KeptVersions) => HTMLElement[]} */
function sections(bucket, { policy, access, lifecycle, lock, cors, events, replication }, kept) {
  // The cluster remembers the period of this rule, and warns if an S3 request changes it.
  const isOwned = (/** @type {string} */ id) => id === "keep-versions" && kept?.suspended === false;
  const mayEdit = mayChange(bucket) && session.key !== null;
  const ruleRows = lifecycle.map(({ id, effect }) => [
    h("div", "", h("bdi", "", printable(id)), h("div", "muted", printable(effect))),
    mayEdit &&
      h(
        "div",
        "inline",
        Object.assign(
          button("Edit", () => (isOwned(id) ? keep(bucket, kept) : editRule(bucket, id))),
          { ariaLabel: `Edit the rule ${id}` },
        ),
        Object.assign(
          button("Remove", () => removeRule(bucket, id, isOwned(id))),
          { ariaLabel: `Remove the rule ${id}` },
        ),
      ),
  ]);
  const others = { "Object lock": lock ? [lock] : [], CORS: cors, Events: events, Replication: replication };
  const otherRows = Object.entries(others).map(([label, phrases]) => [
    label,
    phrases.length ? h("div", "", ...phrases.map((phrase) => h("div", "", printable(phrase)))) : "Off",
  ]);

  return [
    panel(
      "access",
      "Access",
      mayEdit && button("Edit policy", () => editPolicy(bucket)),
      note(access.length ? `The bucket has ${printable(access.join(", and "))}.` : "No policy or ACL. The rights of each key decide."),
      policy && h("pre", "document", policy),
      mayChange(bucket) && !mayEdit && note("To edit the policy or the lifecycle rules, also sign in with an S3 key."),
    ),
    panel(
      "lifecycle",
      "Lifecycle rules",
      mayEdit && button("Add rule", () => editRule(bucket)),
      ruleRows.length ? table(["Rule|grow", ""], ruleRows) : note("No rule. Nothing expires."),
    ),
    panel("settings", "Other settings", null, table(["Setting", "State|grow"], otherRows)),
  ];
}

/**
 * A failed call must not hide the rest of the page.
 * @type {(bucket: string, kept?: KeptVersions) => Promise<{panels: HTMLElement[], lifecycle: LifecycleRule[]}>}
 */
export const rulesSections = (bucket, kept) =>
  read("GetBucketRules", { name: bucket }).then(
    (rules) => ({ panels: sections(bucket, rules, kept), lifecycle: rules.lifecycle }),
    (error) => ({ panels: [panel("access", "Access", null, note(messageOf(error)))], lifecycle: [] }),
  );

// The forms for one lifecycle rule. They change the stored document in place, so whatever they do not show stays as it is.

import { change as administer } from "./admin.js";
import { ask } from "./dialogs.js";
import { field, h, input, refresh } from "./dom.js";
import { hasCode, s3, text } from "./s3.js";
import { printable } from "./values.js";

const QUERY = { lifecycle: "" };
const MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size";
/** The name of a field, its label, and the elements of its action and its period. */
const PERIODS = [
  ["days", "Delete objects after", "Expiration", "Days"],
  ["old-days", "Delete old versions after", "NoncurrentVersionExpiration", "NoncurrentDays"],
  ["upload-days", "Abort uploads after", "AbortIncompleteMultipartUpload", "DaysAfterInitiation"],
];
/** S3's periods have 32 bits. */
const DAYS_MAX = 2 ** 31 - 1;

/** @type {(typed: string, label: string) => string} */
function wholeDays(typed, label) {
  if (!typed || (/^\d+$/.test(typed) && Number(typed) >= 1 && Number(typed) <= DAYS_MAX)) return typed;
  throw new Error(`"${label}" takes a whole number of days from 1 to ${DAYS_MAX}, in plain digits`);
}

/** What a filter asks for besides its prefix. @param {Element} rule */
const conditionsOf = (rule) =>
  Array.from(rule.querySelectorAll("Tag, ObjectSizeGreaterThan, ObjectSizeLessThan"), (node) =>
    node.localName === "Tag"
      ? `with the tag ${text(node, "Key")}=${text(node, "Value")}`
      : `of ${node.localName === "ObjectSizeLessThan" ? "under" : "over"} ${node.textContent} bytes`,
  ).join(", ");

/** @param {string} bucket @returns {Promise<{root: Element, headers: Record<string, string>}>} */
async function load(bucket) {
  try {
    const answer = await s3("GET", { bucket, query: QUERY });
    const size = answer.getResponseHeader(MINIMUM_SIZE);
    if (!answer.responseXML) throw new Error("The answer is not XML. Check that no proxy answers in place of the gateway");
    return { root: answer.responseXML.documentElement, headers: size ? { [MINIMUM_SIZE]: size } : {} };
  } catch (error) {
    if (!hasCode(error, "NoSuchLifecycleConfiguration")) throw error;
    return { root: document.implementation.createDocument(null, "LifecycleConfiguration").documentElement, headers: {} };
  }
}

/** @param {Element | undefined} node */
const source = (node) => (node ? new XMLSerializer().serializeToString(node) : "");

/** @type {(root: Element, id: string) => Element | undefined} */
const find = (root, id) => [...root.querySelectorAll("Rule")].find((rule) => text(rule, "ID") === id);

/** @type {(parent: Element, name: string) => Element} */
const append = (parent, name) => parent.appendChild(parent.ownerDocument.createElementNS(parent.namespaceURI, name));

/** Applies `change` to the present document, unless its rule `id` differs from `old`. @type {(bucket: string, id: string, old: Element | undefined, change: (root: Element) => void) => Promise<true>} */
async function update(bucket, id, old, change) {
  const { root, headers } = await load(bucket);
  if (source(find(root, id)) !== source(old)) {
    throw new Error(old ? "The rule has changed since this form was opened. Open it again" : "A rule has this name. Choose another");
  }

  change(root);
  if (root.querySelector("Rule")) await s3("PUT", { bucket, query: QUERY, headers, body: source(root) });
  else await s3("DELETE", { bucket, query: QUERY });
  return true;
}

/** @type {(bucket: string, id: string) => Promise<Element>} */
async function existing(bucket, id) {
  const rule = find((await load(bucket)).root, id);
  if (!rule) throw new Error("The rule no longer exists. Reload the page");
  return rule;
}

/** Without `id`, it adds a rule. @type {(bucket: string, id?: string) => Promise<void>} */
export async function editRule(bucket, id) {
  const old = id === undefined ? undefined : await existing(bucket, id);
  const name = input("id", { required: true, value: id ?? "", readOnly: Boolean(old) });
  const conditions = old ? printable(conditionsOf(old)) : "";
  const placeholder = conditions ? "Anything" : "All keys";
  const prefix = input("prefix", { value: old ? text(old, "Prefix") : "", placeholder, readOnly: Boolean(old) });
  const days = PERIODS.map(([key, , , period]) => input(key, { inputMode: "numeric", value: old ? text(old, period) : "" }));
  const date = old ? text(old, "Date").slice(0, 10) : "";
  const dropsDate = input("drops-date", { type: "checkbox" });
  const enabled = input("enabled", { type: "checkbox", checked: !old || text(old, "Status") === "Enabled" });
  const confirmed = input("confirmed", { type: "checkbox" });

  /** @param {Element} root */
  const change = (root) => {
    const rule = find(root, name.value) ?? append(root, "Rule");
    if (!old) {
      append(rule, "ID").textContent = name.value;
      append(append(rule, "Filter"), "Prefix").textContent = prefix.value;
    }
    (rule.querySelector("Status") ?? append(rule, "Status")).textContent = enabled.checked ? "Enabled" : "Disabled";

    for (const [at, [, label, action, period]] of PERIODS.entries()) {
      const value = wholeDays(days[at].value.trim(), label);
      const node = rule.querySelector(period);
      if (!value) node?.parentElement?.remove();
      else if (node) node.textContent = value;
      else {
        // An expiration has either days, a date or the flag for markers.
        rule.querySelector(action)?.remove();
        append(append(rule, action), period).textContent = value;
      }
    }
  };
  const submit = async () => {
    if (date && days[0].value.trim() && !dropsDate.checked) throw new Error(`Tick the box to replace the date ${date} with the days`);
    if (enabled.checked && !confirmed.checked) throw new Error("Nothing has changed yet. Tick the box to accept the deletions");
    return await update(bucket, name.value, old, change);
  };

  const body = [
    h("div", "row", field("Name", name), field("Keys that start with", prefix)),
    conditions ? h("p", "", `It applies only to objects ${conditions}.`) : null,
    date ? h("p", "", `It deletes objects from ${date} on.`) : null,
    date ? h("label", "check", dropsDate, "Replace this date with the days below") : null,
    ...PERIODS.map(([, label], at) => field(`${label} this many days`, days[at])),
    h("label", "check", enabled, "The rule is enabled"),
    h("label", "check bad", confirmed, "The rule also applies to what is already stored, and may delete it at once."),
  ];
  if (await ask({ title: old ? "Edit the rule" : "Add a lifecycle rule", body, action: "Save", isDestructive: true, submit })) refresh();
}

/** `isOwned`: it is the rule of `--keep-versions`. @type {(bucket: string, id: string, isOwned: boolean) => Promise<void>} */
export async function removeRule(bucket, id, isOwned) {
  const old = await existing(bucket, id);
  const body = [h("p", "", `The rule ${printable(id)} then deletes nothing more.`)];
  const submit = () => (isOwned ? administer("KeepVersions", { bucket }) : update(bucket, id, old, (root) => find(root, id)?.remove()));
  if (await ask({ title: "Remove the rule?", body, action: "Remove", submit })) refresh();
}

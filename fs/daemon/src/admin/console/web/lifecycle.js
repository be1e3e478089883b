// The forms for one lifecycle rule. They change the stored document in place, so whatever they do not show stays as it is.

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
  const prefix = input("prefix", { value: old ? text(old, "Prefix") : "", placeholder: "All keys", readOnly: Boolean(old) });
  const days = PERIODS.map(([key, , , period]) => input(key, { type: "number", min: "1", value: old ? text(old, period) : "" }));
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

    for (const [at, [, , action, period]] of PERIODS.entries()) {
      const value = days[at].value && String(Number(days[at].value));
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
    if (enabled.checked && !confirmed.checked) throw new Error("Nothing has changed yet. Tick the box to accept the deletions");
    return await update(bucket, name.value, old, change);
  };

  const body = [
    h("div", "row", field("Name", name), field("Keys that start with", prefix)),
    ...PERIODS.map(([, label], at) => field(`${label} this many days`, days[at])),
    h("label", "check", enabled, "The rule is enabled"),
    h("label", "check bad", confirmed, "The rule also applies to what is already stored, and may delete it at once."),
  ];
  if (await ask({ title: old ? "Edit the rule" : "Add a lifecycle rule", body, action: "Save", isDestructive: true, submit })) refresh();
}

/** @type {(bucket: string, id: string) => Promise<void>} */
export async function removeRule(bucket, id) {
  const old = await existing(bucket, id);
  const body = [h("p", "", `The rule ${printable(id)} then deletes nothing more.`)];
  const submit = () => update(bucket, id, old, (root) => find(root, id)?.remove());
  if (await ask({ title: "Remove the rule?", body, action: "Remove", submit })) refresh();
}

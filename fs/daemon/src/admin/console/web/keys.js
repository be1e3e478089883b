// The administration of S3 keys. A secret is shown once, when its key is created.

import { change, read } from "./admin.js";
import { ask, dialog } from "./dialogs.js";
import { button, copyable, empty, field, h, heading, icon, iconButton, input, notify, refresh, select, table } from "./dom.js";
import { mayChange } from "./session.js";
import { commandLine, dateOf, parsePlace, printable } from "./values.js";

/** @typedef {{access_key: string, name: string, created_ns: number, read_only: boolean, buckets: ?string[], policy?: {document: string}} & Validity} Key */
/** @typedef {{expires_ns?: number, disabled?: boolean, last_used_ns?: number, link?: {bucket: string, prefix: string}}} Validity */

const REACHES = [
  ["buckets", "Some buckets"],
  ["all", "All buckets"],
  ["policy", "What a policy allows"],
];
const LIFETIMES = [
  ["", "Never"],
  ["1", "In a day"],
  ["7", "In 7 days"],
  ["30", "In 30 days"],
  ["90", "In 90 days"],
  ["365", "In 365 days"],
];
const HOURS = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const EXAMPLE = `{
  "Version": "2012-10-17",
  "Statement": [{
    "Effect": "Allow",
    "Action": ["s3:ListBucket", "s3:GetObject"],
    "Resource": [
      "arn:aws:s3:::home",
      "arn:aws:s3:::home/*"
    ]
  }]
}`;

/** @param {Key & {secret_key: string}} key */
function showSecret({ access_key, secret_key }) {
  const body = [
    h("p", "", "Copy the secret key now. The console cannot show it again."),
    copyable("Access key", access_key),
    copyable("Secret key", secret_key),
    copyable(
      "As an AWS credentials file",
      `[default]\naws_access_key_id = ${access_key}\naws_secret_access_key = ${secret_key}\nregion = us-east-1\n`,
    ),
  ];
  const shown = dialog("The key is ready", body, [button("Done", () => shown.close(), "primary")]);
}

async function createKey() {
  const name = input("name", { required: true });
  const reach = select("reach", REACHES);
  const buckets = input("buckets", { placeholder: "home, photos" });
  const policy = h("textarea", { name: "policy", rows: 8, spellcheck: false, value: EXAMPLE });
  const dialect = select("dialect", [
    ["aws", "AWS"],
    ["minio", "MinIO"],
  ]);
  const readOnly = input("read-only", { type: "checkbox" });
  const days = select("expires", LIFETIMES);
  const bucketFields = field("Buckets", buckets, "Separate several with commas. They need not exist yet.");
  const policyFields = h("div", { hidden: true }, field("Identity policy", policy), field("Written for", dialect));
  reach.onchange = () => {
    bucketFields.hidden = reach.value !== "buckets";
    policyFields.hidden = reach.value !== "policy";
  };
  const named = () => (reach.value === "buckets" ? buckets.value.split(/[\s,;]+/).filter(Boolean) : null);
  const names = () => named()?.map((text) => text.replace(/^s3:\/\/|\/$/g, "")) ?? null;
  const command = () =>
    commandLine("key create", [name.value.trim() || "NAME"], {
      bucket: reach.value === "buckets" && (names()?.join() || "BUCKET"),
      policy: reach.value === "policy" && "policy.json",
      dialect: reach.value === "policy" && dialect.value === "minio" && "minio",
      "read-only": readOnly.checked,
      expires: days.value && `${days.value}d`,
    });
  const submit = async () => {
    const settings = { name: name.value.trim(), read_only: readOnly.checked, buckets: names() };
    if (settings.buckets?.length === 0) throw new Error("Name at least one bucket, or choose another kind of access");
    if (settings.buckets?.some((bucket) => parsePlace(bucket).prefix))
      throw new Error("Name whole buckets here. Access to one folder needs a policy");
    const key = { settings, policy: reach.value === "policy" ? { document: policy.value, dialect: dialect.value } : null };
    if (days.value) {
      const expires_ns = (Date.now() + Number(days.value) * 86_400_000) * 1e6;
      return (await change("ImportKeyWithValidity", { key, expires_ns })).key;
    }
    return key.policy ? (await change("ImportKey", key)).key : change("CreateKey", settings);
  };
  const body = [
    field("Name", name),
    field("Access to", reach),
    bucketFields,
    policyFields,
    field("Expires", days),
    h("label", "check", readOnly, "Allow only reads and listings"),
    h(
      "p",
      "muted",
      "S3 ignores file modes and owners. The key reaches every file that its access covers, even one that is private on a mount.",
    ),
  ];
  const key = await ask({ title: "Create a key", body, action: "Create", command, submit });
  if (!key) return;
  refresh();
  showSecret(key);
}

/** @param {Key} key */
async function deleteKey({ access_key, name }) {
  const isDeleted = await ask({
    title: `Delete the key ${name || access_key}?`,
    body: [h("p", "", "Programs that use it stop working for good. So do its console sessions and its shared links. No file is deleted.")],
    action: "Delete",
    isDestructive: true,
    command: () => commandLine("key delete", [access_key]),
    submit: () => change("DeleteKey", { key: access_key }),
  });
  if (!isDeleted) return;
  notify(`Deleted the key ${name || access_key}.`);
  refresh();
}

/** @param {Key} key */
function accessOf({ name, buckets, policy, read_only, link }) {
  const folder = link && h("bdi", "", printable(`${link.bucket}/${link.prefix}`));
  if (folder) return h("span", "", folder, " ", h("span", "tag", read_only ? "link" : "upload link"));

  const showPolicy = () => {
    const text = JSON.stringify(JSON.parse(policy?.document ?? ""), null, 2);
    const shown = dialog(`The policy of ${name}`, [copyable("Identity policy", text)], [button("Close", () => shown.close())]);
  };
  const reach = policy ? button("Policy", showPolicy, "link") : buckets ? buckets.join(", ") || "No bucket" : "All buckets";
  return h("span", "", reach, " ", read_only && h("span", "tag", "read-only"));
}

/** @param {Key} key */
function expiryOf({ expires_ns, disabled }) {
  const hasExpired = expires_ns !== undefined && expires_ns / 1e6 <= Date.now();
  const state = disabled ? "disabled" : hasExpired && "expired";
  return h("span", "", expires_ns === undefined ? "Never" : dateOf(Math.round(expires_ns / 1e6)), " ", state && h("span", "tag", state));
}

/** @param {HTMLElement} root */
export async function keysPage(root) {
  root.append(heading("Keys", mayChange() && button("Create key", createKey, "primary", "plus")));
  /** @type {{keys: Key[]}} */
  const { keys } = await read("ListKeys");
  const rows = keys.map((key) => [
    h("div", "name", icon("key"), h("div", "", h("bdi", "", printable(key.name)), h("small", "", h("code", "", key.access_key)))),
    h("div", "", accessOf(key), (key.disabled || Boolean(key.expires_ns)) && h("small", "narrow", "Expires: ", expiryOf(key))),
    expiryOf(key),
    key.last_used_ns ? HOURS.format(Math.round(key.last_used_ns / 1e6)) : "–",
    dateOf(key.created_ns / 1e6),
    h("div", "tools", mayChange() && iconButton("trash", `Delete ${key.name || key.access_key}`, () => deleteKey(key))),
  ]);
  const absence = empty(
    "key",
    "No keys yet",
    "Give each person and program its own key. The root key is in the file `credentials` of the data directory.",
  );
  const head = ["Name|grow", "Access|wraps", "Expires|optional", "Hour of last use|optional", "Created|optional", ""];
  root.append(h("div", "panel", rows.length ? table(head, rows) : absence));
}

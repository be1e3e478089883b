// The form that creates a link to a folder, as `holdfast key share` does.

import { change, read } from "./admin.js";
import { ask, dialog } from "./dialogs.js";
import { button, copyable, field, h, input, notify, select } from "./dom.js";
import { counted } from "./status.js";
import { commandLine, dateOf, nameOf, number } from "./values.js";

/** @typedef {{files: number, private_files: number, partial: boolean}} Plan */

const DAY_MS = 86_400_000;
const LIFETIMES = [1, 7, 30, 90].map((days) => [String(days), counted(days, "day")]);
/** A large folder takes seconds to check, and the click must not seem lost. */
const PATIENCE_MS = 500;
const UID_MAX = 2 ** 32 - 2;

/** The rules of `--url`. @param {string} text */
function originOf(text) {
  const url = URL.parse(text.trim());
  if (!url || !["http:", "https:"].includes(url.protocol) || !/^\/(_console\/?)?$/.test(url.pathname)) {
    throw new Error("Write the address as a scheme and a host without a path, such as https://console.example.com");
  }
  if (url.protocol === "http:" && !isLocal(url.origin)) throw new Error("A link needs HTTPS, unless its host is localhost");
  return url.origin;
}

/** @param {string} origin */
const isLocal = (origin) => /^((.*\.)?localhost|127\.[\d.]+|\[::1\])$/.test(new URL(origin).hostname);

/** @param {string} text */
function uidOf(text) {
  if (!/^\d+$/.test(text.trim()) || Number(text) > UID_MAX) throw new Error("Write the owner as a number, as `id -u NAME` prints it");
  return Number(text);
}

/** @param {Plan} plan */
function warningOf({ files, private_files, partial }) {
  const count = `${number(private_files)} of ${counted(files, "file")} ${private_files === 1 ? "is" : "are"} private on a mount`;
  const rest = partial ? " Not all files were checked, because the folder is very large or a mount did not answer." : "";
  return `${count}, but the link ignores file modes.${rest}`;
}

/** @type {(origin: string, key: {access_key: string, secret_key: string, expires_ns: number}) => void} */
function showLink(origin, { access_key, secret_key, expires_ns }) {
  const body = [
    h("p", "", "Anyone with this link can open the folder until ", h("b", "", dateOf(expires_ns / 1e6)), "."),
    copyable("Link", `${origin}/_console/shared.html#${access_key}:${secret_key}`),
    isLocal(origin) && h("p", "muted", `The link points to ${new URL(origin).hostname}, so it works only on this machine.`),
    h("p", "muted", "Copy it now, because the console cannot show it again. To end it early, delete it on the page Keys."),
  ];
  const shown = dialog("The link is ready", body, [button("Done", () => shown.close(), "primary")]);
}

/** @type {(bucket: string, prefix: string) => Promise<void>} */
export async function shareFolder(bucket, prefix) {
  const slow = setTimeout(() => notify("Looking for private files…"), PATIENCE_MS);
  /** @type {Plan} */
  const plan = await read("PlanFolderLink", { bucket, path: prefix }).finally(() => clearTimeout(slow));
  const needsConsent = plan.private_files > 0 || plan.partial;

  const name = input("name", { placeholder: "Who gets it" });
  const lifetime = select("lifetime", LIFETIMES, "7");
  const address = input("url", { required: true, value: location.origin });
  const uploads = input("upload", { type: "checkbox" });
  const uid = input("uid", { inputMode: "numeric" });
  const consent = input("consent", { type: "checkbox" });
  const owner = field("Owner of uploads", uid, "A numeric user id. That user's quota applies.");
  owner.hidden = true;
  uploads.onchange = () => {
    owner.hidden = !uploads.checked;
  };

  const command = () =>
    commandLine("key share", [`${bucket}:/${prefix}`], {
      expires: `${lifetime.value}d`,
      url: address.value.trim() || "URL",
      name: name.value.trim(),
      upload: uploads.checked,
      uid: uploads.checked && (uid.value.trim() || "ID"),
      yes: consent.checked,
    });
  const submit = async () => {
    const origin = originOf(address.value);
    const request = { bucket, path: prefix, name: name.value.trim(), uid: uploads.checked ? uidOf(uid.value) : null };
    if (needsConsent && !consent.checked) throw new Error("Confirm that the private files may be shared, or move them elsewhere first");
    const terms = { lifetime_ms: Number(lifetime.value) * DAY_MS, allows_uploads: uploads.checked };
    return { origin, key: await change("CreateFolderLink", { ...request, ...terms }) };
  };
  const body = [
    h("p", "", "Anyone with the link can read everything in this folder and below it, also files that are added later."),
    h("div", "row", field("Name", name), field("Valid for", lifetime)),
    field("Address of the console", address, "As the receiver's browser reaches it."),
    h("label", "check", uploads, "Allow uploads, which replace nothing"),
    owner,
    needsConsent && h("p", "problem caution", warningOf(plan)),
    needsConsent && h("label", "check", consent, "Share the private files too"),
  ];

  const created = await ask({ title: `Share ${nameOf(prefix || bucket)}`, body, action: "Create link", command, submit });
  if (created) showLink(created.origin, created.key);
}

// The page that a link opens: one folder, and nothing else of the console.
//
// The fragment is `#ID:SECRET/SUBFOLDER/`. A browser sends it to no server, and the page stores it nowhere.

import { breadcrumbs, button, empty, h, heading, icon, iconButton, messageOf, refresh } from "./dom.js";
import { openFile } from "./file.js";
import { acceptUploads, downloadAll, list } from "./files.js";
import { isFolder, listing } from "./listing.js";
import { download, hasCode, s3 } from "./s3.js";
import { session } from "./session.js";
import { serverNow } from "./signature.js";
import { dateOf, nameOf, prefixOf } from "./values.js";

/** @typedef {{bucket: string, prefix: string, expires_ms: number, allows_uploads: boolean}} Link */

const RIGHTS = { read: true, write: false, delete: false, abort: false, versions: false, uploads: false, is_flat: false };
const FRAGMENT = /^#(\w+):(\w+)(?:\/(.*))?$/s;
/** The page asks the server again when the link should have ended. A longer delay would overflow the timer. */
const RECHECK_MS = { min: 1000, max: 86_400_000 };

let recheck = 0;

/** @param {string} [below] The path from the shared folder. */
const addressOf = (below = "") => `#${session.key?.id}:${session.key?.secret}/${below.split("/").map(encodeURIComponent).join("/")}`;

/** @type {(link: Link, entry: import("./s3.js").Entry) => {name: Node, tools: Node}} */
function cells(link, entry) {
  const name = nameOf(entry.key);
  const label = h("bdi", "", name);
  if (isFolder(entry)) {
    const href = addressOf(entry.key.slice(link.prefix.length));
    return { name: h("a", { className: "name folder", href }, icon("folder"), label), tools: h("div") };
  }

  const open = button("", () => openFile(entry, RIGHTS), "name", "file");
  open.append(label);
  const save = iconButton("download", `Download ${name}`, () => download(entry));
  return { name: open, tools: h("div", "tools", save) };
}

/** @type {(root: HTMLElement, below: string) => Promise<void>} */
async function folderPage(root, below) {
  /** @type {Link} */
  const link = JSON.parse((await s3("GET", { query: { "console-link": "" } })).responseText);
  const { bucket, expires_ms, allows_uploads } = link;
  const prefix = link.prefix + below;
  const content = await listing({
    list: (start) => list(bucket, { prefix: prefix + start, delimiter: "/" }),
    cells: (entry) => cells(link, entry),
    actions: [["Download", downloadAll]],
  });
  if (!root.isConnected) return;
  recheck = setTimeout(refresh, Math.min(Math.max(expires_ms - serverNow(), RECHECK_MS.min), RECHECK_MS.max));

  const name = nameOf(link.prefix || bucket);
  document.title = `${name} · Shared folder`;
  const top = heading(breadcrumbs(null, name, below, addressOf), iconButton("refresh", "Refresh", refresh));
  const advice = allows_uploads ? "Drop files or folders here, or use the buttons above." : "Files that are added later appear here.";
  const panel = h("div", "panel", content ?? empty("folder", "This folder is empty", advice));
  if (allows_uploads) top.lastElementChild?.append(...acceptUploads(root, panel, bucket, prefix));

  const end = h("time", { dateTime: new Date(expires_ms).toISOString() }, dateOf(expires_ms));
  const terms = h(
    "span",
    "muted",
    "This link works until ",
    end,
    ".",
    allows_uploads && " You can add files, but not replace or delete any.",
  );
  root.append(top, h("p", "extras", terms), panel);
}

/** @type {(root: HTMLElement, ...message: Parameters<typeof empty>) => void} */
function refuse(root, ...message) {
  if (!root.isConnected) return;
  closeDialogs();
  document.title = "Shared folder";
  root.replaceChildren(h("div", { className: "panel", role: "alert" }, empty(...message)));
}

/** @param {HTMLElement} root */
const refuseIncomplete = (root) =>
  refuse(root, "warning", "This link is incomplete", "Copy the whole link from the message, with everything after the #.");

/** @param {HTMLElement} root */
async function draw(root) {
  const fragment = FRAGMENT.exec(location.hash);
  if (!isSecureContext) return refuse(root, "warning", "This link needs HTTPS", "Ask its sender for a link that begins with https.");
  if (!fragment) return refuseIncomplete(root);
  if (!session.key) {
    const causes = "Its time has passed, its sender has withdrawn it, or the folder was moved or deleted. Ask the sender for a new link.";
    return refuse(root, "clock", "This link has ended", causes);
  }

  try {
    await folderPage(root, prefixOf((fragment[3] ?? "").split("/").map(decodeURIComponent)));
  } catch (error) {
    if (hasCode(error, "SignatureDoesNotMatch")) refuseIncomplete(root);
    else refuse(root, "warning", "This folder cannot be shown", messageOf(error), button("Try again", refresh));
  }
}

async function show() {
  clearTimeout(recheck);
  const root = h("div", { className: "page", ariaBusy: "true" });
  document.querySelector("main")?.replaceChildren(root);
  await draw(root);
  root.ariaBusy = "false";
}

function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}

function follow() {
  const [, id, secret] = FRAGMENT.exec(location.hash) ?? [];
  session.key = id ? { id, secret, expires_s: Number.POSITIVE_INFINITY, label: "" } : null;
  closeDialogs();
  void show();
}

// The tab may have been signed in to the console. That session is neither used nor ended.
Object.assign(session, { admin: null, isLink: true });
addEventListener("hashchange", follow);
addEventListener("refresh", show);
// A file that is dropped beside the folder would replace the page.
for (const type of ["dragover", "drop"]) addEventListener(type, (event) => event.preventDefault());
follow();

// The pages of an S3 key: its buckets, and a folder. A folder costs one listing, however many files it has.

import { read } from "./admin.js";
import { deleteEntries } from "./deletion.js";
import { ask } from "./dialogs.js";
import {
  attempt,
  breadcrumbs,
  button,
  empty,
  field,
  h,
  heading,
  icon,
  iconButton,
  input,
  loaded,
  marks,
  messageOf,
  refresh,
  table,
} from "./dom.js";
import { openFile, share } from "./file.js";
import { folderEntry, isFolder, listing } from "./listing.js";
import { restoreFolder } from "./restore.js";
import { download, hasCode, listBuckets, listObjects, ownFolders, rightsIn, s3 } from "./s3.js";
import { mayChange, session } from "./session.js";
import { droppedFiles, showUnfinished, upload } from "./uploads.js";
import { dateOf, filesLink, nameOf, parsePlace, printable, snapshotLink } from "./values.js";
import { showDeleted, showVersions } from "./versions.js";

/** @typedef {import("./s3.js").Entry} Entry */
/** @typedef {import("./s3.js").Rights} Rights */

/** Chromium drops the downloads beyond ten in a second. */
const DOWNLOAD_PAUSE_MS = 200;

/** For a key that may list only some bucket or folder. */
function placeForm() {
  const place = input("place", { required: true, placeholder: "bucket/folder", ariaLabel: "Bucket and folder" });
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const { bucket, prefix } = parsePlace(place.value);
    location.hash = filesLink(bucket, prefix);
  };
  return h("form", { className: "inline", onsubmit }, place, h("button", "", "Open"));
}

/** By the name of the bucket. Only an administrator can list them. @returns {Promise<Map<string, string[] | undefined>>} */
async function bucketMarks() {
  /** @type {?{buckets: {name: string, marks?: string[]}[]}} */
  const reply = session.admin && (await read("ListBuckets").catch(() => null));
  return new Map(reply?.buckets.map((bucket) => [bucket.name, bucket.marks]));
}

/** @param {HTMLElement} root */
export async function bucketListPage(root) {
  const buckets = await listBuckets().catch((error) => {
    if (!hasCode(error, "AccessDenied")) throw error;
  });
  const [folders, words] = await Promise.all([ownFolders(), bucketMarks()]);
  const hasChosenPage = location.hash.startsWith("#/files");
  if (folders.length === 1 && !hasChosenPage && root.isConnected) return location.replace(filesLink(folders[0].bucket, folders[0].prefix));

  const unlisted = folders.filter(({ bucket, prefix }) => prefix || !buckets?.some(({ name }) => name === bucket));
  const rows = [
    ...unlisted.map(({ bucket, prefix }) => [
      h("a", { className: "name folder", href: filesLink(bucket, prefix) }, icon("folder"), h("bdi", "", printable(`${bucket}/${prefix}`))),
      "",
    ]),
    ...(buckets ?? []).map(({ name, created }) => [
      h("div", "marked", h("a", { className: "name", href: filesLink(name) }, icon("bucket"), name), ...marks(words.get(name))),
      dateOf(created),
    ]),
  ];
  if (rows.length) {
    root.append(heading("Files", placeForm()), h("div", "panel", table(["Bucket|grow", "Created|optional"], rows)));
  } else if (buckets && mayChange()) {
    root.append(
      heading("Files"),
      h("div", "panel", empty("bucket", "No buckets yet", "Files live in buckets.", h("a", { href: "#/buckets" }, "Create a bucket"))),
    );
  } else {
    const advice = "Type the bucket, and the folder if the key is limited to one.";
    root.append(heading("Files"), h("div", "panel", empty("bucket", "This key lists no buckets", advice, placeForm())));
  }
}

/** @type {(bucket: string, prefix: string) => Promise<void>} */
async function createFolder(bucket, prefix) {
  const name = input("folder", { required: true });
  const submit = async () => {
    const path = name.value.trim().replace(/^\/+|\/+$/g, "");
    if (path.split("/").some((part) => ["", ".", ".."].includes(part))) throw new Error("A folder's name cannot be empty, `.` or `..`");
    await s3("PUT", { bucket, key: `${prefix}${path}/`, headers: { "if-none-match": "*" } }).catch((error) => {
      throw hasCode(error, "PreconditionFailed") ? new Error("This folder exists already. Choose another name") : error;
    });
    return true;
  };
  if (await ask({ title: "New folder", body: [field("Name", name)], action: "Create", submit })) refresh();
}

/** @type {(entry: Entry, rights: Rights) => {name: Node, tools: Node}} */
function cells(entry, rights) {
  const name = nameOf(entry.key);
  const label = h("bdi", "", name);
  const remove = rights.delete && iconButton("trash", `Delete ${name}`, () => deleteEntries([entry]));
  if (isFolder(entry)) {
    const link = h("a", { className: "name folder", href: filesLink(entry.bucket, entry.key) }, icon("folder"), label);
    return { name: link, tools: h("div", "tools", remove) };
  }
  const tools = [
    rights.read && iconButton("download", `Download ${name}`, () => download(entry)),
    rights.read && iconButton("link", `Share ${name}`, () => share(entry)),
    rights.versions && iconButton("clock", `Versions of ${name}`, () => showVersions(entry, rights)),
  ];
  const open = button("", () => openFile(entry, rights), "name", "file");
  open.append(label);
  return { name: open, tools: h("div", "tools", h("span", "optional", ...tools), remove) };
}

/** @type {(bucket: string, query: Record<string, string>) => Promise<import("./listing.js").Page>} */
export async function list(bucket, query) {
  const { folders, files, next } = await listObjects(bucket, query);
  // The folder's own marker is not one of its files.
  const entries = [...folders.map((key) => folderEntry(bucket, key)), ...files.filter((file) => !isFolder(file))];
  return { entries, next: next && (() => list(bucket, next)) };
}

/** @param {Entry[]} entries */
export async function downloadAll(entries) {
  const otherWay = session.isLink ? "" : ", or use `aws s3 sync`";
  if (entries.some(isFolder)) throw new Error(`A browser cannot download a folder. Select only files${otherWay}`);
  for (const file of entries) {
    await download(file);
    await new Promise((resolve) => setTimeout(resolve, DOWNLOAD_PAUSE_MS));
  }
}

/**
 * Leaves a folder that cannot be listed for the user's own folder below it.
 * @type {(root: HTMLElement, bucket: string, prefix: string) => Promise<void>}
 */
async function openOwnFolder(root, bucket, prefix) {
  const own = (await ownFolders(bucket)).find((folder) => folder.prefix !== prefix && folder.prefix.startsWith(prefix));
  if (own && root.isConnected) location.replace(filesLink(bucket, own.prefix));
}

/** Null for an empty folder. @type {(root: HTMLElement, bucket: string, prefix: string, rights: Rights) => Promise<?HTMLElement>} */
async function contents(root, bucket, prefix, rights) {
  /** @type {import("./listing.js").Source["actions"]} */
  const actions = [];
  if (rights.read) actions.push(["Download", downloadAll]);
  if (rights.delete) actions.push(["Delete", deleteEntries]);
  try {
    return await listing({
      list: (start) => list(bucket, { prefix: prefix + start, delimiter: "/" }),
      cells: (entry) => cells(entry, rights),
      actions,
    });
  } catch (error) {
    if (!hasCode(error, "AccessDenied", "NoSuchBucket")) throw error;
    if (!rights.write) await openOwnFolder(root, bucket, prefix);
    const refusal = `This key may not list it${rights.write ? ", but may upload to it" : ""}. You can open another place:`;
    return empty("warning", "This folder cannot be listed", hasCode(error, "AccessDenied") ? refusal : messageOf(error), placeForm());
  }
}

/** S3 does not list the `.snapshots` of a mount. @type {(bucket: string, prefix: string) => HTMLElement} */
function wayToSnapshot(bucket, prefix) {
  const [, name, ...rest] = prefix.split("/");
  const href = snapshotLink(bucket, name, rest.join("/"));
  if (session.admin) location.replace(href);
  const text = "An S3 key cannot read snapshots. A mount shows them in `.snapshots`.";
  return empty("clock", "Snapshots need administration", text, h("a", { href }, "Sign in to browse them"));
}

/** Returns the buttons. @type {(root: HTMLElement, panel: HTMLElement, bucket: string, prefix: string) => Node[]} */
export function acceptUploads(root, panel, bucket, prefix) {
  const pickers = [false, true].map((webkitdirectory) => {
    const picker = input(webkitdirectory ? "folder-picker" : "file-picker", {
      type: "file",
      multiple: true,
      hidden: true,
      webkitdirectory,
    });
    picker.onchange = () => {
      upload(
        bucket,
        prefix,
        Array.from(picker.files ?? [], (file) => ({ file, path: file.webkitRelativePath || file.name })),
      );
      picker.value = "";
    };
    return picker;
  });
  root.append(...pickers);
  root.ondragover = (event) => panel.classList.toggle("dropping", event.dataTransfer?.types.includes("Files"));
  root.ondragleave = () => panel.classList.remove("dropping");
  root.ondrop = ({ dataTransfer }) => {
    panel.classList.remove("dropping");
    void attempt(async () => dataTransfer && upload(bucket, prefix, await droppedFiles(dataTransfer)));
  };
  return [button("Upload folder", () => pickers[1].click()), button("Upload files", () => pickers[0].click(), "primary", "upload")];
}

/** @type {(root: HTMLElement, bucket: string, prefix: string) => Promise<void>} */
export async function folderPage(root, bucket, prefix) {
  const title = breadcrumbs(h("a", { href: "#/files" }, "Files"), bucket, prefix, (above) => filesLink(bucket, above));
  const top = heading(title, iconButton("refresh", "Refresh", refresh));
  root.append(top);
  const rights = await rightsIn(bucket, prefix);
  const content = await contents(root, bucket, prefix, rights);
  if (!root.isConnected) return;
  if (!content && prefix.startsWith(".snapshots/")) return root.append(h("div", "panel", wayToSnapshot(bucket, prefix)));
  const advice = rights.write ? "Drop files or folders here, or use the buttons above." : "This key may not upload here.";
  const panel = h("div", "panel", content ?? empty("folder", `This ${prefix ? "folder" : "bucket"} is empty`, advice));
  const newFolder = button("New folder", () => createFolder(bucket, prefix));
  if (rights.write) top.lastElementChild?.append(newFolder, ...acceptUploads(root, panel, bucket, prefix));
  const shareFolder = async () => (await loaded(import("./sharing.js"))).shareFolder(bucket, prefix);
  const extras = [
    mayChange() && !session.admin?.prefix && button("Share folder", shareFolder, "link"),
    rights.versions && button("Deleted files", () => showDeleted(bucket, prefix, rights), "link"),
    mayChange(bucket) && !rights.is_flat && button("Restore folder", () => restoreFolder(bucket, prefix), "link"),
    session.admin && button("Sizes", async () => (await import("./sizes.js")).showSizes(bucket, prefix), "link"),
    session.admin && h("a", { href: `#/buckets/${encodeURIComponent(bucket)}` }, "Versions and snapshots"),
    rights.uploads && button("Unfinished uploads", () => showUnfinished(bucket, prefix, rights.abort || rights.write), "link"),
  ];
  root.append(h("p", "extras", ...extras), panel);
}

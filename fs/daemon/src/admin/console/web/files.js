// The pages of an S3 key: its buckets, and a folder. A folder costs one listing, however many files it has.

import { deleteFile, deleteFolder } from "./deletion.js";
import { ask } from "./dialogs.js";
import { attempt, button, empty, field, h, heading, icon, iconButton, input, messageOf, refresh, table } from "./dom.js";
import { openFile, share } from "./file.js";
import { download, hasCode, listBuckets, listObjects, s3 } from "./s3.js";
import { session } from "./session.js";
import { bytes, counted } from "./status.js";
import { droppedFiles, showUnfinished, upload } from "./uploads.js";
import { dateOf, filesLink, nameOf, parsePlace, printable } from "./values.js";
import { showDeleted } from "./versions.js";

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

/** @param {HTMLElement} root */
export async function bucketListPage(root) {
  const buckets = await listBuckets().catch((error) => {
    if (!hasCode(error, "AccessDenied")) throw error;
  });
  if (buckets?.length) {
    const rows = buckets.map(({ name, created }) => [
      h("a", { className: "name", href: filesLink(name) }, icon("bucket"), name),
      dateOf(created),
    ]);
    root.append(heading("Files", placeForm()), h("div", "panel", table(["Bucket|grow", "Created|optional"], rows)));
  } else if (buckets && session.admin) {
    root.append(
      heading("Files"),
      h("div", "panel", empty("bucket", "No buckets yet", "Files live in buckets.", h("a", { href: "#/buckets" }, "Create a bucket"))),
    );
  } else {
    const advice = "Type the bucket, and the folder if the key is limited to one.";
    root.append(heading("Files"), h("div", "panel", empty("bucket", "This key lists no buckets", advice, placeForm())));
  }
}

/** @type {(bucket: string, prefix: string) => Node} */
function breadcrumbs(bucket, prefix) {
  const crumbs = h("span", "crumbs", h("a", { href: "#/files" }, "Files"));
  const prefixes = ["", ...Array.from(prefix.matchAll(/\//g), (slash) => prefix.slice(0, slash.index + 1))];
  for (const above of prefixes) {
    const name = above ? nameOf(above) : printable(bucket);
    crumbs.append(h("span", "muted", " / "), above === prefix ? h("bdi", "", name) : h("a", { href: filesLink(bucket, above) }, name));
  }
  return crumbs;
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

/** @param {import("./s3.js").Entry} file */
function fileRow(file) {
  const name = nameOf(file.key);
  const actions = [
    iconButton("download", `Download ${name}`, () => download(file)),
    iconButton("link", `Share ${name}`, () => share(file)),
    iconButton("trash", `Delete ${name}`, () => deleteFile(file)),
  ];
  const open = button("", () => openFile(file), "name", "file");
  open.append(h("bdi", "", name));
  return [open, bytes(file.size), dateOf(file.modified), h("div", "tools of-file", ...actions)];
}

/** @type {(bucket: string, prefix: string) => import("./dom.js").Child[]} */
function folderRow(bucket, prefix) {
  const link = h("a", { className: "name folder", href: filesLink(bucket, prefix) }, icon("folder"), h("bdi", "", nameOf(prefix)));
  return [
    link,
    "",
    "",
    h(
      "div",
      "tools",
      iconButton("trash", `Delete ${nameOf(prefix)}`, () => deleteFolder(bucket, prefix)),
    ),
  ];
}

/** @type {(bucket: string, prefix: string, first: Awaited<ReturnType<typeof listObjects>>) => HTMLElement} */
function listing(bucket, prefix, first) {
  const list = table(["Name|grow", "Size|number", "Modified|optional", ""]);
  const summary = h("span", "muted");
  const total = { folders: 0, files: 0, bytes: 0 };
  let next = first.next;
  /** @param {typeof first} page */
  const add = (page) => {
    // The folder's own marker is not one of its files.
    const files = page.files.filter((file) => file.key !== prefix);
    list.add([...page.folders.map((folder) => folderRow(bucket, folder)), ...files.map(fileRow)]);
    total.folders += page.folders.length;
    total.files += files.length;
    for (const file of files) total.bytes += file.size;
    next = page.next;
    more.hidden = !next;
    const counts = [
      total.folders && counted(total.folders, "folder"),
      total.files && `${counted(total.files, "file")}, ${bytes(total.bytes)}`,
    ];
    summary.textContent = `${counts.filter(Boolean).join(" · ")}${next ? " so far" : ""}`;
  };
  const more = button("Show more", async () => next && add(await listObjects(bucket, next)));
  add(first);
  if (total.folders + total.files > 0 || next) return h("div", "", list, h("footer", "", summary, more));
  return empty("upload", prefix ? "This folder is empty" : "This bucket is empty", "Drop files or folders here, or use the buttons above.");
}

/** @type {(root: HTMLElement, bucket: string, path: string) => Promise<void>} */
export async function folderPage(root, bucket, path) {
  const prefix = path && !path.endsWith("/") ? `${path}/` : path;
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
  const actions = [
    iconButton("refresh", "Refresh", refresh),
    button("New folder", () => createFolder(bucket, prefix)),
    button("Upload folder", () => pickers[1].click()),
    button("Upload files", () => pickers[0].click(), "primary", "upload"),
  ];
  root.append(heading(breadcrumbs(bucket, prefix), ...actions), ...pickers);

  const panel = h("div", "panel");
  try {
    panel.append(listing(bucket, prefix, await listObjects(bucket, { prefix, delimiter: "/" })));
  } catch (error) {
    if (!hasCode(error, "AccessDenied", "NoSuchBucket")) throw error;
    const advice = hasCode(error, "AccessDenied")
      ? "This key may not list it, but may still be allowed to upload. Or open another place:"
      : messageOf(error);
    panel.append(empty("warning", "This folder cannot be listed", advice, placeForm()));
  }
  const extras = [
    button("Deleted files", () => showDeleted(bucket, prefix), "link"),
    button("Unfinished uploads", () => showUnfinished(bucket, prefix), "link"),
  ];
  root.append(panel, h("p", "extras", ...extras));
  root.ondragover = (event) => panel.classList.toggle("dropping", event.dataTransfer?.types.includes("Files"));
  root.ondragleave = () => panel.classList.remove("dropping");
  root.ondrop = ({ dataTransfer }) => {
    panel.classList.remove("dropping");
    void attempt(async () => dataTransfer && upload(bucket, prefix, await droppedFiles(dataTransfer)));
  };
}

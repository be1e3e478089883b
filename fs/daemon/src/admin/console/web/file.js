// One file: its preview, its details and its shared link.
//
// A preview is a text node or pixels on a canvas. Neither the name nor the stored type of the file decides which.

import { deleteFile } from "./deletion.js";
import { dialog } from "./dialogs.js";
import { attempt, button, copyable, empty, field, h, problem, select } from "./dom.js";
import { checkReadable, download, linkTo, s3, text, xml } from "./s3.js";
import { session } from "./session.js";
import { bytes } from "./status.js";
import { dateOf, nameOf, printable } from "./values.js";
import { showVersions } from "./versions.js";

/** @typedef {import("./s3.js").Entry} Entry */

const TEXT_BYTES_MAX = 1 << 20;
const IMAGE_BYTES_MAX = 32 << 20;
const CANVAS_PIXELS_MAX = 2000;
const RASTER_IMAGE = /^(\x89PNG\r\n|\xff\xd8\xff|GIF8[79]a|RIFF.{4}WEBP|.{4}ftypavif|BM.{4}\0{4})/s;

/** @param {string} why */
const noPreview = (why) => empty("file", "No preview", why);

/** @param {ArrayBuffer} content */
async function picture(content) {
  const bitmap = await createImageBitmap(new Blob([content])).catch(() => null);
  if (!bitmap) return noPreview("This browser cannot read the image. Download it instead.");
  const scale = Math.min(1, CANVAS_PIXELS_MAX / Math.max(bitmap.width, bitmap.height));
  const size = { width: Math.ceil(bitmap.width * scale), height: Math.ceil(bitmap.height * scale) };
  const canvas = h("canvas", { ...size, role: "img", ariaLabel: `An image of ${bitmap.width} by ${bitmap.height} pixels` });
  canvas.getContext("2d")?.drawImage(bitmap, 0, 0, size.width, size.height);
  bitmap.close();
  return canvas;
}

/** Null for what is not text. @type {(content: Uint8Array, isPart: boolean) => ?string} */
function decode(content, isPart) {
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[content.subarray(0, 2).join()] ?? "utf-8";
  try {
    const decoded = new TextDecoder(encoding, { fatal: true }).decode(content, { stream: isPart });
    return decoded.includes("\0") || decoded.startsWith("%PDF-") ? null : decoded;
  } catch {
    return null;
  }
}

/** @type {(file: Entry, signal: AbortSignal) => Promise<{view: Node, hasTags: boolean}>} */
async function preview(file, signal) {
  /** @param {number} count */
  const start = (count) =>
    s3("GET", { ...file, signal, isBinary: true, headers: { "if-match": file.etag, ...(count && { range: `bytes=0-${count - 1}` }) } });
  const answer = await start(Math.min(file.size, TEXT_BYTES_MAX));
  const content = new Uint8Array(answer.response);
  const isPart = content.length < file.size;
  const hasTags = answer.getResponseHeader("x-amz-tagging-count") !== null;
  if (file.size === 0) return { view: noPreview("The file is empty."), hasTags };
  if (RASTER_IMAGE.test(String.fromCharCode(...content.subarray(0, 16)))) {
    if (file.size > IMAGE_BYTES_MAX)
      return { view: noPreview(`The image has more than ${bytes(IMAGE_BYTES_MAX)}. Download it instead.`), hasTags };
    return { view: await picture(isPart ? (await start(file.size)).response : answer.response), hasTags };
  }
  const decoded = decode(content, isPart);
  if (decoded === null) return { view: noPreview("Only text and raster images have a preview. Download the file to open it."), hasTags };
  // The browser lays out only the blocks in sight. All of a long text would stall it for seconds.
  const blocks = Array.from(decoded.matchAll(/(?:[^\n]*\n|[^\n]+$){1,500}/g), ([lines]) => h("span", "", lines));
  const note = isPart && h("p", "muted", `The first ${bytes(TEXT_BYTES_MAX)}`);
  return { view: h("div", "", note, h("pre", { tabIndex: 0 }, ...blocks)), hasTags };
}

/** @param {Entry} file @param {import("./s3.js").Rights} rights */
export async function openFile(file, rights) {
  const area = h("div", { className: "preview", ariaBusy: "true" });
  const details = h("dl");
  /** @type {(term: string, value: string) => void} */
  const describe = (term, value) => details.append(h("dt", "", term), h("dd", "", value));
  if (!session.isLink) describe("Path", printable(`${file.bucket}/${file.key}`));
  describe("Size", bytes(file.size));
  describe("Modified", dateOf(file.modified));
  const reading = [button("Download", () => download(file), "primary", "download")];
  if (!session.isLink) reading.unshift(button("Share", () => share(file)));
  for (const action of reading) action.hidden = !rights.read;
  const actions = [
    rights.delete && button("Delete", async () => (await deleteFile(file)) && shown.close(), "apart"),
    rights.versions && button("Versions", async () => (await showVersions(file, rights)) && shown.close()),
    ...reading,
  ];
  const shown = dialog(nameOf(file.key), [area, details], actions, "large");
  const closing = new AbortController();
  void shown.closed.then(() => closing.abort());
  try {
    const { view, hasTags } = await preview(file, closing.signal);
    area.append(view);
    // The file's own ACL can allow what the folder does not.
    for (const action of reading) action.hidden = false;
    const tags = hasTags ? (await xml("GET", { ...file, query: { tagging: "" } })).querySelectorAll("Tag") : [];
    if (tags.length) describe("Tags", Array.from(tags, (tag) => `${text(tag, "Key")} = ${text(tag, "Value")}`).join(", "));
  } catch (error) {
    area.append(problem(error));
  }
  area.ariaBusy = "false";
}

/** @param {Entry} file */
export async function share(file) {
  await checkReadable(file);
  const lifetime = select(
    "lifetime",
    [
      ["600", "10 minutes"],
      ["3600", "1 hour"],
      ["43200", "As long as this session"],
    ],
    "3600",
  );
  const result = h("div", "shared");
  const update = async () => {
    const { url, endMs } = await linkTo(file, Number(lifetime.value));
    const end = h("time", { dateTime: new Date(endMs).toISOString() }, dateOf(endMs));
    result.replaceChildren(h("p", "", "Anyone with this link can download the file until ", h("b", "", end), "."), copyable("Link", url));
  };
  lifetime.onchange = () => attempt(update);
  await update();
  const note = h("p", "muted", "Signing out does not end the link. Deleting your key or giving it a new secret does.");
  const isLocal = /^(localhost|127\.[\d.]+|\[::1\])$/.test(location.hostname);
  const reach = isLocal && h("p", "muted", `The link points to ${location.hostname}, so it works only on this machine.`);
  const shown = dialog(
    `Share ${nameOf(file.key)}`,
    [field("Valid for", lifetime), result, reach, note],
    [button("Done", () => shown.close(), "primary")],
  );
}

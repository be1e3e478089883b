// Builds the page from elements and text nodes. No string is ever parsed as markup, and the content policy enforces that.

import { shape } from "./status.js";
import { nameOf, printable } from "./values.js";

/** @typedef {Node | string | false | null | undefined} Child */

/** Paths on a grid of 24 by 24. */
const ICONS = {
  bucket: "M4 6c0 4 16 4 16 0S4 2 4 6v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  folder: "M3 6a1 1 0 0 1 1-1h5l2 2.5h9a1 1 0 0 1 1 1V18a1 1 0 0 1-1 1H4a1 1 0 0 1-1-1z",
  file: "M14 3H7a1 1 0 0 0-1 1v16a1 1 0 0 0 1 1h11a1 1 0 0 0 1-1V8zv5h5",
  upload: "M12 15V4M7 9l5-5 5 5M4 16v4h16v-4",
  download: "M12 4v11M7 10l5 5 5-5M4 16v4h16v-4",
  link: "M10 14a4 4 0 0 0 6 0l3-3a4 4 0 0 0-6-6l-1 1M14 10a4 4 0 0 0-6 0l-3 3a4 4 0 0 0 6 6l1-1",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  key: "M11 13a4.5 4.5 0 1 0 0 .01L20 4M16 8l3 3",
  plus: "M12 5v14M5 12h14",
  close: "M6 6l12 12M18 6 6 18",
  refresh: "M20 5v5h-5M20 10a8.2 8.2 0 1 0-.5 5",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  clock: "M12 3a9 9 0 1 0 .01 0M12 7v5l3 2",
  warning: "M12 4 2.5 20h19zM12 10v4M12 17v.1",
};

/** @param {Child[]} children */
export const present = (children) => children.filter((child) => child instanceof Node || typeof child === "string");

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Partial<HTMLElementTagNameMap[Tag]>} [properties] A string names the classes.
 * @param {Child[]} children
 */
export function h(tag, properties, ...children) {
  const node = document.createElement(tag);
  Object.assign(node, typeof properties === "string" ? properties && { className: properties } : properties);
  node.append(...present(children));
  return node;
}

/** @param {keyof typeof ICONS} name */
export const icon = (name) =>
  shape("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, shape("path", { d: ICONS[name] }));

/** @param {unknown} error */
export function messageOf(error) {
  const text = (error instanceof Error ? error.message : String(error)).trim();
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.?]$/.test(text) ? "" : "."}`;
}

/** A sentence of the server or of this page, with its commands in another font. @param {string} text */
export const sentence = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", "", part) : part));

/** @param {unknown} error */
export const problem = (error) => h("p", { className: "problem", role: "alert" }, ...sentence(messageOf(error)));

/** A short message at the top. An error stays until it is closed. @type {(text: string, isError?: boolean) => void} */
export function notify(text, isError = false) {
  const notice = h("div", isError ? "notice failed" : "notice", h("span", "", ...sentence(text)));
  notice.append(iconButton("close", "Close the message", () => notice.remove()));
  document.getElementById("notices")?.replaceChildren(notice);
  if (!isError) setTimeout(() => notice.remove(), 5000);
}

/** Runs what a click asks for, and shows its error in the open dialog or as a notice. @param {() => unknown} action */
export async function attempt(action) {
  const slot = () => [...document.querySelectorAll("dialog[open] .errors")].at(-1);
  try {
    slot()?.replaceChildren();
    await action();
  } catch (error) {
    if (slot()) slot()?.replaceChildren(problem(error));
    else notify(messageOf(error), true);
  }
}

/** @type {(label: string, action: () => unknown, className?: string, picture?: keyof typeof ICONS) => HTMLButtonElement} */
export function button(label, action, className = "", picture = undefined) {
  // A disabled button would lose the focus.
  let isBusy = false;
  const onclick = async () => {
    if (isBusy) return;
    isBusy = true;
    await attempt(action);
    isBusy = false;
  };
  return h("button", { type: "button", className, onclick }, picture && icon(picture), label);
}

/** @type {(picture: keyof typeof ICONS, label: string, action: () => unknown) => HTMLButtonElement} */
export const iconButton = (picture, label, action) =>
  Object.assign(button("", action, "plain", picture), { ariaLabel: label, title: label });

/** @type {(name: string, properties?: Partial<HTMLInputElement>) => HTMLInputElement} */
export const input = (name, properties) =>
  h("input", { name, autocomplete: "off", autocapitalize: "off", spellcheck: false, ...properties });

/** The options are pairs of a value and a label. @type {(name: string, options: string[][], value?: string) => HTMLSelectElement} */
export const select = (name, options, chosen) =>
  h("select", { name }, ...options.map(([value, label]) => h("option", { value, selected: value === chosen }, label)));

/** @type {(label: string, control: Node, hint?: string) => HTMLLabelElement} */
export const field = (label, control, hint) =>
  h("label", "field", h("span", "", label), control, hint ? h("small", "", ...sentence(hint)) : null);

/** A line of text with a button that copies it. @type {(label: string, text: Node | string) => HTMLElement} */
export function copyable(label, text) {
  const content = h("pre", "", text);
  const state = h("span", { role: "status" });
  const copy = async () => {
    // Without HTTPS there is no clipboard.
    if (!navigator.clipboard) return getSelection()?.selectAllChildren(content);
    await navigator.clipboard.writeText(content.textContent ?? "");
    state.textContent = " · copied";
  };
  return h("div", "copyable", h("small", "", label, state), h("div", "", content, iconButton("copy", `Copy: ${label}`, copy)));
}

/**
 * A heading is a label, and perhaps `|` and the classes of its column.
 * @type {(head: string[], rows?: Child[][]) => Table}
 */
export function table(head, rows = []) {
  const columns = head.map((heading) => heading.split("|"));
  const body = h("tbody");
  const headings = columns.map(([label, className = ""]) => h("th", { className, scope: "col" }, label || h("span", "unseen", "Actions")));
  /** @param {Child[][]} more */
  const add = (more) => body.append(...more.map((cells) => h("tr", "", ...cells.map((cell, at) => h("td", columns[at][1], cell ?? "–")))));
  add(rows);
  return Object.assign(h("table", "list", h("thead", "", h("tr", "", ...headings)), body), { add });
}
/** @typedef {HTMLTableElement & {add: (rows: Child[][]) => void}} Table */

/** @type {(picture: keyof typeof ICONS, title: string, text: string, ...more: Child[]) => HTMLElement} */
export const empty = (picture, title, text, ...more) =>
  h("div", "empty", icon(picture), h("h2", "", title), h("p", "", ...sentence(text)), ...more);

/** @type {(title: Child, ...actions: Child[]) => HTMLElement} */
export const heading = (title, ...actions) => h("header", "", h("h1", "", title), h("div", "actions", ...actions));

/** The way from `start` through the folder `top` to `prefix`. @type {(start: ?Node, top: string, prefix: string, linkTo: (prefix: string) => string) => HTMLElement} */
export function breadcrumbs(start, top, prefix, linkTo) {
  const crumbs = h("span", "crumbs", start);
  const prefixes = ["", ...Array.from(prefix.matchAll(/\//g), (slash) => prefix.slice(0, slash.index + 1))];
  for (const above of prefixes) {
    const name = above ? nameOf(above) : printable(top);
    if (above || start) crumbs.append(h("span", "muted", " / "));
    crumbs.append(above === prefix ? h("bdi", "", name) : h("a", { href: linkTo(above) }, name));
  }
  return crumbs;
}

/** A browser does not repeat a failed import before the page is reloaded. @type {<T>(imported: Promise<T>) => Promise<T>} */
export const loaded = (imported) =>
  imported.catch((cause) => {
    throw new Error("A part of the console could not be loaded. Reload the page", { cause });
  });

/** Asks `main.js` to draw the present page again. */
export const refresh = () => dispatchEvent(new Event("refresh"));

/** The words with which a list marks a bucket. @param {string[]} [words] */
export const marks = (words = []) => words.map((word) => h("span", word === "public" ? "tag mark warn" : "tag mark", word));

// The table of a folder or of a snapshot's folder, with its filter, its order and its selection.
//
// A folder that fits one page is filtered here, by any part of a name. The server filters a larger one, by the start of a name.
// Only rows in sight can be selected, so no action reaches a row that the filter hides.

import { attempt, button, h, input, table } from "./dom.js";
import { bytes, counted } from "./status.js";
import { dateOf, nameOf, number } from "./values.js";

/** A folder's key ends with a slash. @typedef {import("./s3.js").Entry} Entry */
/** @typedef {{entries: Entry[], next: (() => Promise<Page>) | null}} Page */
/**
 * @typedef {object} Source
 * @property {(start: string) => Promise<Page>} list The entries whose names begin with `start`.
 * @property {(entry: Entry) => {name: Node, tools: Node}} cells
 * @property {[label: string, run: (selected: Entry[]) => unknown][]} actions
 */

/** The pause in typing after which the server is asked. */
const TYPING_MS = 250;
const collator = new Intl.Collator(undefined, { numeric: true });
/** @type {Record<string, (a: Entry, b: Entry) => number>} */
const ORDERS = {
  Name: (a, b) => collator.compare(a.key, b.key),
  Size: (a, b) => a.size - b.size,
  Modified: (a, b) => a.modified - b.modified,
};

/** The order lasts across folders. The filter lasts until the user leaves its folder. */
const view = { column: "Name", direction: 1, filter: "" };
addEventListener("hashchange", () => {
  view.filter = "";
});

/** @param {{key: string}} entry */
export const isFolder = (entry) => entry.key.endsWith("/");
/** @type {(bucket: string, key: string) => Entry} */
export const folderEntry = (bucket, key) => ({ bucket, key, size: 0, etag: "", modified: 0 });
/** @param {string} text */
const folded = (text) => text.normalize().toLowerCase();

/** @param {Entry[]} entries */
function totals(entries) {
  const files = entries.filter((entry) => !isFolder(entry));
  const folders = entries.length - files.length;
  const size = bytes(files.reduce((sum, file) => sum + file.size, 0));
  const counts = [folders && counted(folders, "folder"), files.length && `${counted(files.length, "file")}, ${size}`];
  return counts.filter(Boolean).join(" · ") || "No name matches";
}

class Listing {
  /** @type {Entry[]} */
  shown = [];
  /** @type {Set<Entry>} */
  selected = new Set();
  /** The row at which a range begins. @type {?Entry} */
  anchor = null;
  /** Counts the changes of the filter, so that a late answer is dropped. */
  generation = 0;
  summary = h("span", { className: "muted", role: "status" });
  count = h("span", "muted");
  more = button("Show more", () => this.loadMore());
  all = input("all", { type: "checkbox", ariaLabel: "Select all", onchange: () => this.select(this.shown, this.all.checked) });

  /** @param {Source} source @param {Page} first */
  constructor(source, first) {
    this.source = source;
    this.page = first;
    this.isLarge = first.next !== null;
    this.table = table([...(source.actions.length ? ["|choice"] : []), "Name|grow", "Size|number", "Modified|optional", ""]);
    this.table.querySelector("th.choice")?.replaceChildren(this.all);
    for (const heading of this.table.querySelectorAll("th")) {
      const column = heading.textContent ?? "";
      if (Object.hasOwn(ORDERS, column)) heading.replaceChildren(button(column, () => this.sortBy(column), "link"));
    }
    const buttons = source.actions.map(([label, run]) => button(label, () => run(this.shown.filter((entry) => this.selected.has(entry)))));
    this.actions = h("div", "selection", this.count, ...buttons);
    const label = this.isLarge ? "Names that begin with…" : "Filter by name";
    const filter = input("filter", { type: "search", placeholder: label, ariaLabel: label, value: view.filter });
    filter.oninput = () => attempt(() => this.filterBy(filter.value, TYPING_MS));
    this.node = h("div", "listing", h("div", "toolbar", filter, this.actions), this.table, h("footer", "", this.summary, this.more));
  }

  /** @param {string} text @param {number} delayMs */
  async filterBy(text, delayMs) {
    view.filter = text;
    const generation = ++this.generation;
    if (this.isLarge) {
      await new Promise((resolve) => setTimeout(resolve, delayMs));
      if (generation !== this.generation) return;
      // No name has a slash, and the server would list another folder.
      const page = text.includes("/") ? { entries: [], next: null } : await this.source.list(text);
      if (generation !== this.generation) return;
      this.page = page;
    }
    this.draw();
  }

  /** Sizes and times begin with the largest. @param {string} column */
  sortBy(column) {
    view.direction = column === view.column ? -view.direction : column === "Name" ? 1 : -1;
    view.column = column;
    this.draw();
  }

  async loadMore() {
    const before = this.page;
    const page = await before.next?.();
    if (!page || before !== this.page) return;
    this.page = { entries: [...before.entries, ...page.entries], next: page.next };
    this.draw();
  }

  /** @param {Entry[]} entries @param {boolean} isSelected */
  select(entries, isSelected) {
    for (const entry of entries) this.selected[isSelected ? "add" : "delete"](entry);
    for (const [at, box] of this.table.tBodies[0].querySelectorAll("input").entries()) box.checked = this.selected.has(this.shown[at]);
    this.all.checked = this.selected.size > 0 && this.selected.size === this.shown.length;
    this.all.indeterminate = this.selected.size > 0 && !this.all.checked;
    this.count.textContent = `${number(this.selected.size)} selected`;
    this.actions.hidden = this.selected.size === 0;
  }

  /** @param {Entry} entry @param {number} at */
  row(entry, at) {
    const { name, tools } = this.source.cells(entry);
    const cells = isFolder(entry) ? [name, "", "", tools] : [name, bytes(entry.size), dateOf(entry.modified), tools];
    if (!this.source.actions.length) return cells;
    const box = input("selected", { type: "checkbox", ariaLabel: `Select ${nameOf(entry.key)}` });
    box.onclick = ({ shiftKey }) => {
      const from = shiftKey && this.anchor ? this.shown.indexOf(this.anchor) : -1;
      this.select(from < 0 ? [entry] : this.shown.slice(Math.min(from, at), Math.max(from, at) + 1), box.checked);
      this.anchor = entry;
    };
    return [box, ...cells];
  }

  draw() {
    const wanted = folded(view.filter);
    this.shown = this.page.entries.filter((entry) => this.isLarge || folded(nameOf(entry.key)).includes(wanted));
    this.shown.sort((a, b) => Number(isFolder(b)) - Number(isFolder(a)) || view.direction * ORDERS[view.column](a, b));
    for (const heading of this.table.querySelectorAll("th"))
      heading.ariaSort = heading.textContent !== view.column ? null : view.direction > 0 ? "ascending" : "descending";
    this.table.tBodies[0].replaceChildren();
    this.table.add(this.shown.map((entry, at) => this.row(entry, at)));
    const kept = this.shown.filter((entry) => this.selected.has(entry));
    this.selected.clear();
    this.select(kept, true);
    this.summary.textContent = `${totals(this.shown)}${this.page.next ? " so far. Only these are sorted." : ""}`;
    this.more.hidden = !this.page.next;
  }
}

/** Null for an empty folder. @param {Source} source */
export async function listing(source) {
  const first = await source.list("");
  if (!first.entries.length && !first.next) return null;
  const list = new Listing(source, first);
  if (view.filter) await list.filterBy(view.filter, 0);
  else list.draw();
  return list.node;
}

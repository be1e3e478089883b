// Draws the status, on the status page and in the console. Text from the server enters the page only as text nodes.

/**
 * The document of page.rs.
 * @typedef {object} Status
 * @property {{health: string, release: string, node: ?number, code: ?string, bucket: ?string}} process
 * @property {Cause[]} causes
 * @property {{usable_total: number, usable_used: number, usable_free: number, unreachable_osds?: number, live?: number,
 *   saved?: number}} space
 * @property {?Record<string, Tolerance>} tolerance
 * @property {?Record<string, number>} zone_tolerance
 * @property {Repair} repair
 * @property {{id: number, host: string, state: string, voter: boolean, leader: boolean, release: string, zone: ?string}[]} nodes
 * @property {{id: string, host: ?string, state: string, used: number, free: number, total: number, device_class: ?string,
 *   saved: number, drives: string[]}[]} osds
 * @property {(Usage & {name: string, code: string, shape: string, marks: string[]})[]} buckets
 * @property {(Usage & {bucket: string})[]} directory_quotas
 * @property {?{count: number, held_bytes: number, overdue_schedules: number}} snapshots
 * @property {?{count: number, held_bytes: number, newest_ns: ?number}} backups
 * @property {{bucket: string, state: string, synced_ns: ?number, verified_ns: ?number}[]} replicas
 * @property {{deep: ?Scrub, light: ?Scrub, running: ?{depth: string, stripes: number}, total: number, unverified_age_s: ?number}} scrub
 * @property {{count: number, busiest: Client[]}} clients
 * @property {{steps_max: number, step_s: number, missing_nodes: number, samples: Record<string, (number | null)[]>[]}} rates
 * @property {number} now_ns
 */
/** @typedef {{severity: string, text: string, details: string[]}} Cause */
/** @typedef {{hosts: number, disks: number}} Tolerance */
/** @typedef {{ended_ns: number, stripes: number, faults: number}} Scrub */
/** @typedef {{bytes: ?number, files: ?number}} Amount */
/** @typedef {Amount & {quota: ?(Amount & {live_only?: boolean}), versions?: ?Amount, path?: string}} Usage */
/** @typedef {Record<"session" | "kind" | "host" | "bucket", ?string> & Record<"calls_per_s" | `${"read" | "written"}_bytes_per_s`, ?number>} Client */
/** @typedef {Record<"walked" | "walk_total" | "queued" | "queued_bytes" | "repaired_bytes" | "rate_bytes_s" | "waiting" | "lost", number>} Counts */
/** @typedef {Counts & {state: string, eta_s: ?number}} Repair */
/** @typedef {(largest: number) => [number[], (value: number) => number]} Scale */

const POLL_MS = 2000;
/** @type {Record<string, string>} */
const TONES = { ok: "good", up: "good", failed: "bad", lost: "bad", down: "bad", out: "bad" };
const CARDS = [
  ["capacity", "third", "Capacity"],
  ["tolerance", "third", "Further failures survived"],
  ["repair", "third", "Repair"],
  ["throughput", "half", "Throughput"],
  ["latency", "half", "Latency"],
  ["snapshots", "third", "Snapshots"],
  ["backups", "third", "Last metadata backup"],
  ["scrub", "third", "Last scrub"],
  ["buckets", "wide", "Buckets and quotas"],
  ["replicas", "wide", "Replicas"],
  ["nodes", "half", "Hosts"],
  ["osds", "half", "Disks"],
  ["clients", "wide", "Clients"],
];

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(tag: string, className: string, ...children: (Node | string)[]) => HTMLElement} */
function element(tag, className, ...children) {
  const node = document.createElement(tag);
  node.className = className;
  node.append(...children);
  return node;
}

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: (Node | string)[]) => SVGElement} */
export function shape(tag, attributes, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children);
  return node;
}

// Fills a card, or hides it if there is nothing to show.
/** @type {(id: string, content: ?unknown[]) => void} */
function card(id, content) {
  const section = byId(id);
  section.hidden = !content;
  section.lastElementChild?.replaceChildren(...(content || []).filter((part) => part instanceof Node));
}

/** @param {number} count */
export function bytes(count) {
  const unit = Math.min(5, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  return `${+(count / 1024 ** unit).toFixed(unit ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][unit]}`;
}

/** @param {number} us */
const duration = (us) => (us < 1e3 ? `${+us.toFixed(1)} µs` : us < 1e6 ? `${+(us / 1e3).toFixed(2)} ms` : `${+(us / 1e6).toFixed(2)} s`);
/** @param {string} name */
export const toneOf = (name) => TONES[name] || "warn";
/** @param {string} name */
const state = (name) => element("span", toneOf(name), name);
/** @type {(count: number, noun: string) => string} */
export const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(part: number, whole: number, warns?: boolean) => HTMLElement} */
function bar(part, whole, warns) {
  const fill = element("div", "");
  fill.style.width = `${whole ? Math.min(100, (100 * part) / whole) : 0}%`;
  return element("div", warns && part > 0.9 * whole ? "bar full" : "bar", fill);
}

// As in df, space that is reserved or that other programs use counts on neither side.
/** @type {(used: number, free: number) => HTMLElement} */
const usage = (used, free) => bar(used, used + free, true);

/** @type {(head: string[], rows: (Node | string | number | null)[][]) => ?HTMLElement[]} */
function table(head, rows) {
  /** @type {(tag: string, cells: typeof rows[0]) => Node} */
  const row = (tag, cells) => element("tr", "", ...cells.map((cell) => element(tag, "", cell instanceof Node ? cell : `${cell ?? "–"}`)));
  return rows.length ? [element("table", "", row("th", head), ...rows.map((cells) => row("td", cells)))] : null;
}

/** @type {(nowNs: number, thenNs: number) => string} */
const ago = (nowNs, thenNs) => `${span(Math.max(0, (nowNs - thenNs) / 1e9))} ago`;

/** @param {number} seconds */
function span(seconds) {
  const [size, unit] = seconds < 120 ? [1, "s"] : seconds < 7200 ? [60, "min"] : seconds < 172800 ? [3600, "h"] : [86400, "days"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

// `scale` maps the largest value to the grid lines, from the bottom up, and to a function from a value to a height between 0 and 1.
/** @type {(id: string, title: string, rates: Status["rates"], names: string[], format: (value: number) => string, scale: Scale) => void} */
function chart(id, title, rates, names, format, scale) {
  const [left, right, top, bottom] = [78, 530, 10, 160];
  const [grid, height] = scale(Math.max(0, ...rates.samples.flatMap((sample) => sample[id].map(Number))));
  const x = (/** @type {number} */ age) => right - ((right - left) * age) / (rates.steps_max - 1);
  const y = (/** @type {number} */ value) => bottom - (bottom - top) * height(value);
  const minutes = (rates.steps_max * rates.step_s) / 60;
  const svg = shape("svg", { viewBox: "0 0 540 184", role: "img", "aria-label": `${id} over the last ${minutes} minutes` });
  for (const value of grid) {
    svg.append(shape("line", { x1: left, x2: right, y1: y(value), y2: y(value) }));
    svg.append(shape("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, format(value)));
  }
  svg.append(shape("text", { x: left, y: 178 }, `${minutes} min ago`), shape("text", { x: right, y: 178, "text-anchor": "end" }, "now"));
  const legend = names.map((name, series) => {
    const values = rates.samples.map((sample) => sample[id][series]);
    /** @type {(value: ?number, age: number) => string} */
    const step = (value, age) => (value === null ? "" : `${age && values[age - 1] !== null ? "L" : "M"}${x(age)} ${y(value)}h0`);
    svg.append(shape("path", { class: `s${series}`, d: values.map(step).join("") }));
    const newest = values[0] ?? null;
    return element("span", "", element("b", `s${series}`, "● "), `${name} ${newest === null ? "–" : format(newest)}`);
  });
  const missing = rates.missing_nodes > 0 && element("p", "warn", `Without ${counted(rates.missing_nodes, "node")} that sent no rates`);
  byId(id).firstElementChild?.replaceChildren(title);
  card(id, [svg, element("div", "legend", ...legend), missing]);
}

/** @type {Scale} */
function linear(largest) {
  const max = 2 ** Math.ceil(Math.log2(Math.max(largest, 1 << 20)));
  return [[0, max / 2, max], (value) => value / max];
}

/** @type {Scale} */
function logarithmic(largest) {
  const decades = Math.ceil(Math.log10(Math.max(largest, 1e4))) - 1;
  return [Array.from({ length: decades + 1 }, (_, i) => 10 ** (i + 1)), (value) => (Math.log10(value) - 1) / decades];
}

/** @param {Repair} r */
function repair(r) {
  const eta = r.eta_s === null ? "" : `, about ${span(r.eta_s)}`;
  return [
    element("p", "figure", r.state),
    r.state === "walking" && bar(r.walked, r.walk_total),
    r.state === "walking" && element("p", "muted", `${r.walked} of about ${r.walk_total} stripes checked`),
    r.queued > 0 && bar(r.repaired_bytes, r.repaired_bytes + r.queued_bytes),
    r.queued > 0 && element("p", "muted", `${bytes(r.queued_bytes)} to go at ${bytes(r.rate_bytes_s)}/s${eta}`),
    r.waiting > 0 && element("p", "warn", `Waiting for an OSD: ${counted(r.waiting, "stripe")}`),
    r.lost > 0 && element("p", "bad", `Beyond repair: ${counted(r.lost, "stripe")}`),
    element("p", "muted", `${bytes(r.repaired_bytes)} repaired since startup`),
  ];
}

/** @type {(tolerance: Status["tolerance"], zones: Status["zone_tolerance"], hasHosts: boolean, hasDisks: boolean) => void} */
function drawTolerance(tolerance, zones, hasHosts, hasDisks) {
  const kinds = tolerance ? Object.entries(tolerance).filter(([name]) => hasDisks || name !== "data") : [];
  /** @param {Tolerance} of */
  const tone = ({ hosts, disks }) => (disks === 0 ? "bad" : hasHosts && hosts === 0 ? "warn" : "good");
  /** @param {Tolerance} of */
  const survives = ({ hosts, disks }) => (hasHosts ? `${counted(hosts, "host")} or ` : "") + counted(disks, "disk");
  /** @param {[string, Tolerance]} kind */
  const row = ([name, of]) =>
    element("p", "", element("span", `figure ${tone(of)}`, survives(of)), element("span", "muted", ` for ${name}`));
  const worst = ["bad", "warn"].find((wanted) => kinds.some(([, of]) => tone(of) === wanted));
  const exposed = kinds.filter(([, of]) => tone(of) === worst).map(([name]) => name);
  const warning =
    worst && element("p", worst, `⚠ Losing one ${worst === "bad" ? "disk" : "host"} can make the ${exposed.join(" and ")} unavailable`);
  /** @param {[string, Tolerance]} kind */
  const zoneRow = ([name]) => zones && element("p", zones[name] ? "muted" : "warn", `The ${name} can lose ${counted(zones[name], "zone")}`);
  card("tolerance", tolerance && [...kinds.map(row), ...kinds.map(zoneRow), warning]);
  byId("tolerance").classList.toggle("exposed", worst === "bad");
  if (worst) byId("health").classList.replace("good", "warn");
}

/** @param {Pick<Status, "snapshots" | "backups" | "scrub" | "now_ns">} status */
function drawProtection({ snapshots, backups, scrub, now_ns: now }) {
  card(
    "snapshots",
    snapshots && [
      element("p", "figure", snapshots.count ? counted(snapshots.count, "snapshot") : "none"),
      snapshots.count > 0 && element("p", "muted", `holding ${bytes(snapshots.held_bytes)}`),
      snapshots.overdue_schedules > 0 && element("p", "warn", `Overdue: ${counted(snapshots.overdue_schedules, "schedule")}`),
    ],
  );
  card(
    "backups",
    backups && [
      backups.newest_ns ? element("p", "figure", ago(now, backups.newest_ns)) : element("p", "figure warn", "none"),
      element(
        "p",
        "muted",
        backups.count ? `${counted(backups.count, "backup")}, holding ${bytes(backups.held_bytes)}` : "No backup holds its data",
      ),
    ],
  );
  const ended = Object.entries({ deep: scrub.deep, light: scrub.light }).flatMap(([depth, last]) => (last ? [{ depth, ...last }] : []));
  ended.sort((a, b) => b.ended_ns - a.ended_ns);
  /** @param {typeof ended[0]} last */
  const result = ({ depth, ended_ns, stripes, faults }) =>
    element("p", faults ? "warn" : "muted", `${depth}, ${ago(now, ended_ns)}: ${counted(stripes, "stripe")}, ${counted(faults, "fault")}`);
  card(
    "scrub",
    snapshots && [
      element("p", "figure", ended.length ? ago(now, ended[0].ended_ns) : "none yet"),
      ...ended.map(result),
      typeof scrub.unverified_age_s === "number" &&
        element("p", scrub.unverified_age_s > 60 * 86400 ? "warn" : "muted", `Oldest unverified data: ${span(scrub.unverified_age_s)}`),
      scrub.running && bar(scrub.running.stripes, scrub.total),
      scrub.running && element("p", "muted", `A ${scrub.running.depth} scrub is running`),
    ],
  );
}

// The cells for the usage and the quota of a bucket or a directory. The bar shows the limit that is nearer.
/** @type {(usage: Usage) => [?string, ?number, ?string, Node | string]} */
export function usageCells({ bytes: used, files, quota, versions, path }) {
  const limits = [quota?.bytes && bytes(quota.bytes), quota?.files && counted(quota.files, "file")].filter(Boolean);
  if (quota?.live_only) limits.push("live only");

  // A bucket's usage includes the versions that its quota leaves out. The row of a quota, which has a path, does not.
  const outside = quota?.live_only && path === undefined ? versions : null;
  const [liveBytes, liveFiles] = [(used ?? 0) - (outside?.bytes ?? 0), (files ?? 0) - (outside?.files ?? 0)];
  const fill = Math.max(quota?.bytes ? liveBytes / quota.bytes : 0, quota?.files ? liveFiles / quota.files : 0);
  return [used === null ? null : bytes(used), files, limits.join(", ") || null, limits.length ? bar(fill, 1, true) : ""];
}

/** @param {Status["clients"]} clients */
function drawClients({ count, busiest }) {
  const rate = (/** @type {?number} */ value) => (value === null ? null : `${bytes(value)}/s`);
  /** @param {Client} c */
  const row = (c) => [c.session, c.kind, c.host, c.bucket, c.calls_per_s, rate(c.read_bytes_per_s), rate(c.written_bytes_per_s)];
  const rows = table(["Session", "Kind", "Host", "Bucket", "Calls/s", "Read", "Written"], busiest.map(row));
  card("clients", rows && [...rows, count > busiest.length && element("p", "muted", `and ${count - busiest.length} more`)]);
}

/** A line for each cause, with its details folded. An update keeps what the user has opened or selected. @type {(list: HTMLElement, causes: Cause[]) => void} */
export function drawCauses(list, causes) {
  /** @type {(tag: string, text: string) => HTMLElement} */
  const line = (tag, text) => element(tag, "", ...text.split("`").map((part, index) => (index % 2 ? element("code", "", part) : part)));
  for (const [index, { severity, text, details }] of causes.entries()) {
    const old = list.children[index];
    const item = element("li", "", line("div", `${{ warning: "Warning: ", note: "Note: " }[severity] ?? ""}${text}`));
    const lines = element("ul", "", ...details.map((detail) => line("li", detail)));
    const fold = element("details", "", element("summary", "", counted(details.length, "detail")), lines);
    fold.toggleAttribute("open", Boolean(old?.querySelector("[open]")));
    if (details.length) item.append(fold);
    if (!old) list.append(item);
    else if (!old.isEqualNode(item)) old.replaceWith(item);
  }
  while (list.children.length > causes.length) list.lastElementChild?.remove();
}

/** @param {Status} status */
function draw({ process, causes, space, tolerance, nodes, osds, buckets, ...rest }) {
  const { health } = process;
  Object.assign(byId("health"), { textContent: health, className: `badge ${toneOf(health)}` });
  document.title = `Holdfast: ${health}`;
  const host = nodes.find((node) => node.id === process.node)?.host;
  const about = [host && `host ${host}`, process.bucket && `mount of ${process.bucket}`, process.code && `code ${process.code}`];
  byId("process").textContent = [...about, `release ${process.release}`].filter(Boolean).join(" · ");

  const list = byId("reasons");
  drawCauses(list, causes);
  list.hidden = !list.children.length;

  const { usable_total: total, usable_used: used, usable_free: free } = space;
  const stale = space.unreachable_osds ? `, with the last known space of ${space.unreachable_osds} unreachable OSDs` : "";
  const { live = 0, saved = 0 } = space;
  const saving = `Compression saves ${bytes(saved)} on the disks (${Math.floor((100 * saved) / (live + saved))} %)`;
  card("capacity", [
    element("p", "figure", `${bytes(free)} free`),
    usage(used, free),
    element("p", "muted", `${bytes(used)} used of ${bytes(total)}${stale}`),
    ...(saved ? [element("p", "muted", saving)] : []),
  ]);
  byId("capacity").className = tolerance ? "card third" : "card wide";
  drawTolerance(tolerance, rest.zone_tolerance, nodes.length > 0, osds.length > 0);
  card("repair", rest.repair.state ? repair(rest.repair) : null);

  const [whose, where] = process.bucket ? ["this mount", ""] : ["the cluster", nodes.length > 1 ? " on the slowest host" : ""];
  const series = ["Read", "Written", ...(process.bucket ? [] : ["OSDs read", "OSDs written"])];
  chart("throughput", `Throughput of ${whose}`, rest.rates, series, (value) => `${bytes(value)}/s`, linear);
  chart("latency", `Latency, 99th percentile${where}`, rest.rates, ["FUSE", "S3", "Metadata", "OSDs"], duration, logarithmic);
  drawProtection(rest);
  drawClients(rest.clients);
  const since = (/** @type {?number} */ ns) => (ns ? ago(rest.now_ns, ns) : "never");
  /** @param {typeof rest.replicas[0]} r */
  const replica = (r) => [r.bucket, r.state === "stopped" ? state(r.state) : r.state, since(r.synced_ns), since(r.verified_ns)];
  card("replicas", table(["Bucket", "State", "Up to date", "Verified"], rest.replicas.map(replica)));

  /** @param {typeof nodes[0]} node */
  const vote = (node) => (node.leader ? "leader" : node.voter ? "voter" : null);
  /** @param {typeof nodes[0]} node */
  const place = (node) => (node.zone ? `${node.host} (${node.zone})` : node.host);
  card(
    "nodes",
    table(
      ["Node", "Host", "State", "Vote", "Release"],
      nodes.map((n) => [n.id, place(n), state(n.state), vote(n), n.release]),
    ),
  );
  const ofBuckets = buckets.map((b) => [b.marks.length ? `${b.name} (${b.marks.join(", ")})` : b.name, b.code, b.shape, ...usageCells(b)]);
  const ofDirectories = rest.directory_quotas.map((q) => [
    element("span", "muted", `a directory in ${q.bucket}`),
    "",
    "",
    ...usageCells(q),
  ]);
  card("buckets", table(["Name", "Code", "Shape", "Used", "Files", "Quota", "Fill"], [...ofBuckets, ...ofDirectories]));
  /** @param {typeof osds[0]} o */
  const fill = (o) => (o.total ? [bytes(o.used), bytes(o.free), usage(o.used, o.free)] : [null, null, ""]);
  const hasClasses = osds.some((o) => o.device_class && o.device_class !== "ssd");
  /** @param {typeof osds[0]} o */
  const label = (o) => (hasClasses && o.device_class ? `${o.id} (${o.device_class})` : o.id);
  const hasDrives = osds.some((o) => o.drives.length > 0);
  /** @param {typeof osds[0]} o */
  const details = (o) => [...(saved ? [bytes(o.saved)] : []), ...(hasDrives ? [o.drives.join(", ")] : [])];
  card(
    "osds",
    table(
      ["OSD", "Host", "State", "Used", "Free", "Fill", ...(saved ? ["Saved"] : []), ...(hasDrives ? ["Drive"] : [])],
      osds.map((o) => [label(o), o.host, state(o.state), ...fill(o), ...details(o)]),
    ),
  );
  // The tables of failed hosts and disks move up, below the reasons.
  for (const id of ["nodes", "osds"]) byId(id).style.order = byId(id).querySelector(".bad") ? "-1" : "";
  list.style.order = "-2";
  byId("nodes").className = hasDrives ? "card wide" : "card half";
  byId("osds").className = nodes.length && !hasDrives ? "card half" : "card wide";
}

/**
 * Builds the view in `root`, and keeps it current until `root` leaves the page.
 * @param {HTMLElement} root
 * @param {string} heading
 * @param {() => Promise<Status>} load
 */
export async function watch(root, heading, load) {
  const named = (/** @type {string} */ id, /** @type {HTMLElement} */ node) => Object.assign(node, { id });
  const badge = Object.assign(element("span", "badge", "loading"), { id: "health", role: "status" });
  const stale = Object.assign(element("p", ""), { id: "stale", role: "alert", hidden: true });
  const cards = element("div", "cards", named("reasons", element("ul", "card wide causes")));
  for (const [id, width, title] of CARDS)
    cards.append(named(id, element("section", `card ${width}`, element("h2", "", title), element("div", ""))));
  for (const child of cards.children) child.toggleAttribute("hidden", true);
  root.append(element("header", "", element("h1", "", heading), badge, named("process", element("span", "muted"))), stale, cards);
  do {
    let problem = "";
    try {
      const status = await load();
      if (root.isConnected) draw(status);
    } catch (error) {
      problem = error instanceof Error ? error.message : String(error);
    }
    if (problem && root.isConnected) {
      Object.assign(badge, { textContent: "unknown", className: "badge muted" });
      document.title = "Holdfast: no answer";
    }
    Object.assign(stale, { hidden: !problem, textContent: problem && `No current status: ${problem}` });
    cards.classList.toggle("stale", problem !== "");
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  } while (root.isConnected);
}

async function fetchStatus() {
  const response = await fetch("status.json", { cache: "no-store", signal: AbortSignal.timeout(14000) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

const page = document.getElementById("status-page");
if (page) void watch(page, "Holdfast", fetchStatus);

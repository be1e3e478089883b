// Polls status.json and draws it. Text from the server enters the page only as text nodes.
"use strict";

const POLL_MS = 2000;
const TONES = { ok: "good", up: "good", failed: "bad", lost: "bad", down: "bad", out: "bad" };

function element(tag, className, ...children) {
  const node = document.createElement(tag);
  node.className = className;
  node.append(...children);
  return node;
}

function shape(tag, attributes, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  Object.entries(attributes).forEach(([name, value]) => node.setAttribute(name, value));
  node.append(...children);
  return node;
}

// Fills a card, or hides it if there is nothing to show.
function card(id, content) {
  const section = document.getElementById(id);
  section.hidden = !content;
  section.lastElementChild.replaceChildren(...(content || []).filter(Boolean));
}

function bytes(count) {
  const unit = Math.min(5, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  return `${+(count / 1024 ** unit).toFixed(unit ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][unit]}`;
}

const duration = (us) => (us < 1e3 ? `${+us.toFixed(1)} µs` : us < 1e6 ? `${+(us / 1e3).toFixed(2)} ms` : `${+(us / 1e6).toFixed(2)} s`);
const state = (name) => element("span", TONES[name] || "warn", name);
const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

function bar(part, whole, warns) {
  const fill = element("div", "");
  fill.style.width = `${whole ? Math.min(100, (100 * part) / whole) : 0}%`;
  return element("div", warns && part > 0.9 * whole ? "bar full" : "bar", fill);
}

// As in df, space that is reserved or that other programs use counts on neither side.
const usage = (used, free) => bar(used, used + free, true);

function table(head, rows) {
  const row = (tag, cells) => element("tr", "", ...cells.map((cell) => element(tag, "", cell ?? "–")));
  return rows.length ? [element("table", "", row("th", head), ...rows.map((cells) => row("td", cells)))] : null;
}

const ago = (nowNs, thenNs) => `${span(Math.max(0, (nowNs - thenNs) / 1e9))} ago`;

function span(seconds) {
  const [size, unit] = seconds < 120 ? [1, "s"] : seconds < 7200 ? [60, "min"] : seconds < 172800 ? [3600, "h"] : [86400, "days"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

// `scale` maps the largest value to the grid lines, from the bottom up, and to a function from a value to a height between 0 and 1.
function chart(id, title, rates, names, format, scale) {
  const [left, right, top, bottom] = [78, 530, 10, 160];
  const [grid, height] = scale(Math.max(0, ...rates.samples.flatMap((sample) => sample[id])));
  const x = (age) => right - ((right - left) * age) / (rates.steps_max - 1);
  const y = (value) => bottom - (bottom - top) * height(value);
  const minutes = (rates.steps_max * rates.step_s) / 60;
  const svg = shape("svg", { viewBox: "0 0 540 184", role: "img", "aria-label": `${id} over the last ${minutes} minutes` });
  for (const value of grid) {
    svg.append(shape("line", { x1: left, x2: right, y1: y(value), y2: y(value) }));
    svg.append(shape("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, format(value)));
  }
  svg.append(shape("text", { x: left, y: 178 }, `${minutes} min ago`), shape("text", { x: right, y: 178, "text-anchor": "end" }, "now"));
  const legend = names.map((name, series) => {
    const values = rates.samples.map((sample) => sample[id][series]);
    const step = (value, age) => (value === null ? "" : `${age && values[age - 1] !== null ? "L" : "M"}${x(age)} ${y(value)}h0`);
    svg.append(shape("path", { class: `s${series}`, d: values.map(step).join("") }));
    const newest = values[0] ?? null;
    return element("span", "", element("b", `s${series}`, "● "), `${name} ${newest === null ? "–" : format(newest)}`);
  });
  const missing = rates.missing_nodes > 0 && element("p", "warn", `Without ${counted(rates.missing_nodes, "node")} that sent no rates`);
  document.querySelector(`#${id} h2`).textContent = title;
  card(id, [svg, element("div", "legend", ...legend), missing]);
}

function linear(largest) {
  const max = 2 ** Math.ceil(Math.log2(Math.max(largest, 1 << 20)));
  return [[0, max / 2, max], (value) => value / max];
}

function logarithmic(largest) {
  const decades = Math.ceil(Math.log10(Math.max(largest, 1e4))) - 1;
  return [Array.from({ length: decades + 1 }, (_, i) => 10 ** (i + 1)), (value) => (Math.log10(value) - 1) / decades];
}

function repair(r) {
  const [unit, seconds] = r.eta_s < 120 ? ["s", 1] : r.eta_s < 7200 ? ["min", 60] : ["h", 3600];
  const eta = r.eta_s === null ? "" : `, about ${Math.round(r.eta_s / seconds)} ${unit}`;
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

function drawTolerance(tolerance, zones, hasHosts, hasDisks) {
  const kinds = tolerance ? Object.entries(tolerance).filter(([name]) => hasDisks || name !== "data") : [];
  const tone = ({ hosts, disks }) => (disks === 0 ? "bad" : hasHosts && hosts === 0 ? "warn" : "good");
  const survives = ({ hosts, disks }) => (hasHosts ? `${counted(hosts, "host")} or ` : "") + counted(disks, "disk");
  const row = ([name, of]) => element("p", "", element("span", `figure ${tone(of)}`, survives(of)), element("span", "muted", ` for ${name}`));
  const worst = ["bad", "warn"].find((wanted) => kinds.some(([, of]) => tone(of) === wanted));
  const exposed = kinds.filter(([, of]) => tone(of) === worst).map(([name]) => name);
  const warning = worst && element("p", worst, `⚠ Losing one ${worst === "bad" ? "disk" : "host"} can make the ${exposed.join(" and ")} unavailable`);
  const zoneRow = ([name]) => zones && element("p", zones[name] ? "muted" : "warn", `The ${name} can lose ${counted(zones[name], "zone")}`);
  card("tolerance", tolerance && [...kinds.map(row), ...kinds.map(zoneRow), warning]);
  document.getElementById("tolerance").classList.toggle("exposed", worst === "bad");
}

function drawProtection({ snapshots, backups, scrub, now_ns: now }) {
  card("snapshots", snapshots && [
    element("p", "figure", snapshots.count ? counted(snapshots.count, "snapshot") : "none"),
    snapshots.count > 0 && element("p", "muted", `holding ${bytes(snapshots.held_bytes)}`),
    snapshots.overdue_schedules > 0 && element("p", "warn", `Overdue: ${counted(snapshots.overdue_schedules, "schedule")}`),
  ]);
  card("backups", backups && [
    backups.newest_ns ? element("p", "figure", ago(now, backups.newest_ns)) : element("p", "figure warn", "none"),
    element("p", "muted", backups.count ? `${counted(backups.count, "backup")}, holding ${bytes(backups.held_bytes)}` : "No backup holds its data"),
  ]);
  const ended = ["deep", "light"].filter((depth) => scrub[depth]).sort((a, b) => scrub[b].ended_ns - scrub[a].ended_ns);
  const result = (depth) => {
    const { ended_ns, stripes, faults } = scrub[depth];
    return element("p", faults ? "warn" : "muted", `${depth}, ${ago(now, ended_ns)}: ${counted(stripes, "stripe")}, ${counted(faults, "fault")}`);
  };
  card("scrub", snapshots && [
    element("p", "figure", ended.length ? ago(now, scrub[ended[0]].ended_ns) : "none yet"),
    ...ended.map(result),
    scrub.unverified_age_s != null &&
      element("p", scrub.unverified_age_s > 60 * 86400 ? "warn" : "muted", `Oldest unverified data: ${span(scrub.unverified_age_s)}`),
    scrub.running && bar(scrub.running.stripes, scrub.total),
    scrub.running && element("p", "muted", `A ${scrub.running.depth} scrub is running`),
  ]);
}

// The cells for the usage and the quota of a bucket or a directory. The bar shows the limit that is nearer.
function usageCells({ bytes: used, files, quota }) {
  const limits = [quota?.bytes && bytes(quota.bytes), quota?.files && counted(quota.files, "file")].filter(Boolean);
  const fill = Math.max(quota?.bytes ? used / quota.bytes : 0, quota?.files ? files / quota.files : 0);
  return [used === null ? null : bytes(used), files, limits.join(", ") || null, limits.length ? bar(fill, 1, true) : ""];
}

function drawClients({ count, busiest }) {
  const rate = (value) => (value === null ? null : `${bytes(value)}/s`);
  const row = (c) => [c.session, c.kind, c.host, c.bucket, c.calls_per_s, rate(c.read_bytes_per_s), rate(c.written_bytes_per_s)];
  const rows = table(["Session", "Kind", "Host", "Bucket", "Calls/s", "Read", "Written"], busiest.map(row));
  card("clients", rows && [...rows, count > busiest.length && element("p", "muted", `and ${count - busiest.length} more`)]);
}

function draw({ process, reasons, warnings, space, tolerance, nodes, osds, buckets, ...rest }) {
  const { health } = process;
  Object.assign(document.getElementById("health"), { textContent: health, className: `badge ${TONES[health] || "warn"}` });
  document.title = `Holdfast: ${health}`;
  const host = nodes.find((node) => node.id === process.node)?.host;
  const about = [host && `host ${host}`, process.bucket && `mount of ${process.bucket}`, process.code && `code ${process.code}`];
  document.getElementById("process").textContent = [...about, `release ${process.release}`].filter(Boolean).join(" · ");

  const list = document.getElementById("reasons");
  list.replaceChildren(...[...reasons, ...warnings.map((text) => `Warning: ${text}`)].map((text) => element("li", "", text)));
  list.hidden = !list.children.length;

  const { usable_total: total, usable_used: used, usable_free: free } = space;
  const stale = space.unreachable_osds ? `, with the last known space of ${space.unreachable_osds} unreachable OSDs` : "";
  card("capacity", [
    element("p", "figure", `${bytes(free)} free`),
    usage(used, free),
    element("p", "muted", `${bytes(used)} used of ${bytes(total)}${stale}`),
  ]);
  document.getElementById("capacity").className = tolerance ? "card third" : "card wide";
  drawTolerance(tolerance, rest.zone_tolerance, nodes.length > 0, osds.length > 0);
  card("repair", rest.repair.state && repair(rest.repair));

  const [whose, where] = process.bucket ? ["this mount", ""] : ["the cluster", nodes.length > 1 ? " on the slowest host" : ""];
  const series = ["Read", "Written", ...(process.bucket ? [] : ["OSDs read", "OSDs written"])];
  chart("throughput", `Throughput of ${whose}`, rest.rates, series, (value) => `${bytes(value)}/s`, linear);
  chart("latency", `Latency, 99th percentile${where}`, rest.rates, ["FUSE", "S3", "Metadata", "OSDs"], duration, logarithmic);
  drawProtection(rest);
  drawClients(rest.clients);
  const since = (ns) => (ns ? ago(rest.now_ns, ns) : "never");
  const replica = (r) => [r.bucket, r.state === "stopped" ? state(r.state) : r.state, since(r.synced_ns), since(r.verified_ns)];
  card("replicas", table(["Bucket", "State", "Up to date", "Verified"], rest.replicas.map(replica)));

  const vote = (node) => (node.leader ? "leader" : node.voter ? "voter" : null);
  const place = (node) => (node.zone ? `${node.host} (${node.zone})` : node.host);
  card("nodes", table(["Node", "Host", "State", "Vote", "Release"], nodes.map((n) => [n.id, place(n), state(n.state), vote(n), n.release])));
  const ofBuckets = buckets.map((b) => [b.name, b.code, b.shape, ...usageCells(b)]);
  const ofDirectories = rest.directory_quotas.map((q) => [element("span", "muted", `a directory in ${q.bucket}`), "", "", ...usageCells(q)]);
  card("buckets", table(["Name", "Code", "Shape", "Used", "Files", "Quota", "Fill"], [...ofBuckets, ...ofDirectories]));
  const fill = (o) => (o.total ? [bytes(o.used), bytes(o.free), usage(o.used, o.free)] : [null, null, ""]);
  const hasClasses = osds.some((o) => o.device_class && o.device_class !== "ssd");
  const label = (o) => (hasClasses && o.device_class ? `${o.id} (${o.device_class})` : o.id);
  card("osds", table(["OSD", "Host", "State", "Used", "Free", "Fill"], osds.map((o) => [label(o), o.host, state(o.state), ...fill(o)])));
  document.getElementById("osds").className = nodes.length ? "card half" : "card wide";
}

async function poll() {
  let problem = "";
  try {
    const response = await fetch("status.json", { cache: "no-store", signal: AbortSignal.timeout(14000) });
    if (response.ok) draw(await response.json());
    else problem = await response.text();
  } catch (error) {
    problem = error.message;
  }
  if (problem) {
    Object.assign(document.getElementById("health"), { textContent: "unknown", className: "badge muted" });
    document.title = "Holdfast: no answer";
  }
  Object.assign(document.getElementById("stale"), { hidden: !problem, textContent: problem && `No current status: ${problem}` });
  document.querySelector("main").className = problem ? "stale" : "";
  setTimeout(poll, POLL_MS);
}

poll();

// The cluster's health on every page: a badge in the top bar, and the causes while it is not ok.

import { read } from "./admin.js";
import { h, messageOf } from "./dom.js";
import { session } from "./session.js";
import { counted, drawCauses, toneOf } from "./status.js";

/** @typedef {{health: string, causes: import("./status.js").Cause[]}} Health */

/** Each poll makes the leader collect the whole status. */
const POLL_MS = 10_000;
/** More lines would push the page out of sight. */
const CAUSES_MAX = 3;

export const healthBadge = h("a", { id: "health-badge", href: "#/status", title: "The health of the cluster", hidden: true }, "unknown");
const list = h("ul", "causes");
const more = h("a", { href: "#/status" }, "Show all causes");
export const healthBanner = h("aside", { id: "health-banner", role: "status", hidden: true }, list, more);
let timer = 0;

/** @param {Health} state */
function draw({ health, causes }) {
  const faults = causes.filter(({ severity }) => severity === "failed" || severity === "degraded");
  const warnings = causes.filter(({ severity }) => severity === "warning" || severity === "ok").length;
  const onlyWarns = health === "ok" && warnings > 0;
  healthBadge.textContent = onlyWarns ? counted(warnings, "warning") : health;
  healthBadge.className = `badge ${onlyWarns ? "warn" : toneOf(health)}`;
  healthBadge.hidden = false;
  drawCauses(list, faults.slice(0, CAUSES_MAX));
  more.hidden = faults.length <= CAUSES_MAX;
  healthBanner.className = toneOf(health);
  healthBanner.hidden = faults.length === 0;
}

async function poll() {
  const own = timer;
  /** @type {(error: unknown) => Health} */
  const unknown = (error) => ({
    health: "unknown",
    causes: [{ severity: "degraded", text: `The health is unknown. ${messageOf(error)}`, details: [] }],
  });
  const state = document.hidden ? null : await read("GetHealth").catch(unknown);
  if (own !== timer) return;
  if (state) draw(state);
  timer = setTimeout(poll, POLL_MS);
}

/** Starts or ends the polling. The status page has its own. @param {boolean} isWanted */
export function watchHealth(isWanted) {
  if (isWanted && session.admin?.seesCluster) {
    timer ||= setTimeout(poll);
    return;
  }
  clearTimeout(timer);
  timer = 0;
  healthBadge.hidden = true;
  healthBanner.hidden = true;
}

// Signing in at an OpenID Connect provider. The tab's storage keeps the secrets of one attempt while the browser is there.

import { post } from "./admin.js";
import { button, h, messageOf, notify, refresh } from "./dom.js";
import { session, setAdmin, setKey } from "./session.js";

/** @typedef {{role: string, user: string, read_only: boolean, credential?: string, refusal?: string, key?: import("./session.js").TemporaryKey}} Offer */

const STORED = "holdfast-sign-in";

/** The roles from which the user has yet to choose. @type {Offer[]} */
let offers = [];

/** @param {Uint8Array} bytes */
const base64url = (bytes) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

const randomText = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/** @param {string} consoleUrl */
async function begin(consoleUrl) {
  // The provider returns to that address, and each origin has its own storage.
  if (new URL(consoleUrl).origin !== location.origin) return location.assign(`${consoleUrl}/_console/${location.hash}`);
  const attempt = { state: randomText(), nonce: randomText(), verifier: randomText(), page: location.hash };
  const challenge = base64url(new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(attempt.verifier))));
  const { url } = await post("BeginSignIn", { state: attempt.state, nonce: attempt.nonce, challenge }, "");
  sessionStorage.setItem(STORED, JSON.stringify(attempt));
  location.assign(url);
}

/** @param {Offer} offer */
function accept({ role, user, read_only, credential, key, refusal }) {
  offers = [];
  setKey(key ? { ...key, label: `${user} as ${role}` } : null);
  const rights = read_only ? "admin, read-only" : "admin";
  const label = key ? rights : `${user} as ${role}, ${rights}`;
  setAdmin(credential ? { bearer: credential, label, readOnly: read_only, seesCluster: true } : null);
  session.reason = refusal ?? "";
  if (refusal && (key || credential)) notify(refusal, true);
  if (!key && location.hash.startsWith("#/files")) history.replaceState(null, "", "#/");
}

/** Takes the provider's answer out of the address, if there is one. A failure never leads to another redirect. */
export async function finish() {
  const answer = new URLSearchParams(location.search);
  if (!answer.has("code") && !answer.has("error")) return;
  const attempt = JSON.parse(sessionStorage.getItem(STORED) ?? "null");
  sessionStorage.removeItem(STORED);
  history.replaceState(null, "", location.pathname + (attempt?.page ?? ""));
  try {
    if (!attempt || answer.get("state") !== attempt.state) throw new Error("This tab has not begun that sign-in. Sign in again");
    if (answer.has("error"))
      throw new Error(`The provider has refused the sign-in: ${answer.get("error_description") ?? answer.get("error")}`);
    const { roles } = await post("FinishSignIn", { code: answer.get("code"), verifier: attempt.verifier, nonce: attempt.nonce }, "");
    session.reason = "";
    if (roles.length === 1) accept(roles[0]);
    else offers = roles;
  } catch (error) {
    session.reason = messageOf(error);
    if (session.key || session.admin) notify(session.reason, true);
  }
}

/** The page on which a user with several roles chooses one, or null. */
export function roleChoice() {
  if (!offers.length) return null;
  const buttons = offers.map((offer) =>
    button(offer.role, () => {
      accept(offer);
      refresh();
    }),
  );
  const text = h("p", "muted", `You are ${offers[0].user}. A session has the rights of one role.`);
  return h("div", "sign-in", h("h1", "", "Choose a role"), h("div", "panel provider", text, ...buttons));
}

/** The provider's button, or null if the gateway has no provider. */
export async function providerPanel() {
  const reply = await post("GetSignIn", {}, "").catch(() => null);
  if (!reply?.provider) return null;
  const { name, url } = reply.provider;
  const start = button(`Sign in with ${name}`, () => begin(url), "primary");
  return h("div", "panel provider", start);
}

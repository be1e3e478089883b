// Signing in with an S3 key, an admin token, a link or a provider.

import { post } from "./admin.js";
import { copyable, empty, field, h, input, messageOf, notify, problem, refresh } from "./dom.js";
import { providerPanel } from "./provider.js";
import { assumeRole, hasCode } from "./s3.js";
import { session, setAdmin, setKey } from "./session.js";

/** Pasted values often bring spaces or quotes along. @param {string} text */
const unquoted = (text) => text.trim().replace(/^(["'])(.*)\1$/, "$2");

/** @type {(id: string, title: string, text: string, fields: Node[], submit: () => Promise<void>) => HTMLElement} */
function form(id, title, text, fields, submit) {
  const errors = h("div");
  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    errors.replaceChildren();
    try {
      await submit();
      session.reason = "";
      refresh();
    } catch (error) {
      errors.replaceChildren(problem(error));
    }
  };
  return h(
    "form",
    { id, className: "panel", onsubmit },
    h("h2", "", title),
    h("p", "muted", text),
    ...fields,
    errors,
    h("button", "primary", "Sign in"),
  );
}

function keyForm() {
  const id = input("access-key", { required: true, autocomplete: "username" });
  const secret = input("secret-key", { required: true, type: "password", autocomplete: "current-password" });
  const fields = [field("Access key", id), field("Secret key", secret)];
  return form("key-form", "Files", "Browse, upload and share with an S3 key.", fields, async () => {
    const parent = { id: unquoted(id.value), secret: secret.value.trim() };
    if (!/^[!-~]+$/.test(parent.id)) throw new Error("An access key has no spaces or special characters. Copy it again");
    try {
      setKey(await assumeRole(parent));
    } catch (error) {
      if (!hasCode(error, "InvalidAccessKeyId")) throw error;
      throw new Error("The cluster has no such access key. Check it, or ask an administrator for a new one");
    }
    secret.value = "";
  });
}

function tokenForm() {
  const token = input("token", { required: true, type: "password" });
  const fields = [field("Admin token", token, "The browser does not store it.")];
  return form("token-form", "Administration", "Manage buckets and keys.", fields, async () => {
    const bearer = token.value.replace(/[^ -~]/g, "").trim();
    const { name, read_only, prefix, warning, sees_cluster, credential } = await post("GetSession", {}, bearer);
    const label = [name || "token", prefix && `${prefix}*`, read_only && "read-only"].filter(Boolean).join(", ");
    setAdmin({ bearer: credential ?? bearer, label, readOnly: read_only, seesCluster: sees_cluster, prefix }, Boolean(credential));
    if (warning) notify(messageOf(warning), true);
    token.value = "";
    if (!session.key && location.hash.startsWith("#/files")) history.replaceState(null, "", "#/");
  });
}

/** @param {string} secret */
export async function redeem(secret) {
  try {
    const { credential, key, key_refusal } = await post("RedeemLink", {}, encodeURIComponent(secret));
    setAdmin({ bearer: credential, label: "admin", readOnly: false, seesCluster: true });
    setKey(key && { ...key, label: "root key" });
    session.reason = key ? "" : `The link cannot open the files: ${key_refusal}`;
  } catch (error) {
    session.reason = messageOf(error);
    if (session.key || session.admin) notify(session.reason, true);
  }
}

/** The forms for the credentials that the user lacks. @param {HTMLElement} root */
export async function signInPage(root) {
  if (!isSecureContext) {
    const remedy = "Start the gateway with `--tls-cert`, put an HTTPS proxy in front of it, or open it on localhost through a tunnel:";
    const tunnel = `ssh -L 9001:localhost:${location.port || 80} ${location.hostname}`;
    root.append(
      h(
        "div",
        "sign-in",
        h("div", "panel", empty("warning", "Sign-in needs HTTPS", remedy), copyable("Then open http://localhost:9001", tunnel)),
      ),
    );
    return;
  }
  const title = session.key ? "Sign in to administer" : session.admin ? "Sign in to see files" : "Sign in to Holdfast";
  const { has_tokens } = await post("GetForms", {}, "").catch(() => ({ has_tokens: true }));
  const forms = h("div", "forms", !session.key && keyForm(), !session.admin && has_tokens && tokenForm());
  const advice = has_tokens ? "Or get a link for both, on a host of the cluster" : "To administer, get a sign-in link on the host";
  const link = copyable(advice, "holdfast console --data DIR");
  root.append(h("div", "sign-in", h("h1", "", title), session.reason ? problem(session.reason) : null, forms, link));
  const provider = await providerPanel();
  if (provider) forms.before(provider);
}

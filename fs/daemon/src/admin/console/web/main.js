// The frame of the console, and the choice of the page by the URL's fragment.

import { read } from "./admin.js";
import { ask } from "./dialogs.js";
import { button, empty, h, loaded, messageOf, present, refresh } from "./dom.js";
import { bucketListPage, folderPage } from "./files.js";
import { healthBadge, healthBanner, watchHealth } from "./health.js";
import { finish, roleChoice } from "./provider.js";
import { session, setAdmin, setKey } from "./session.js";
import { redeem, signInPage } from "./sign-in.js";
import { watch } from "./status.js";
import { cancelUploads, isUploading } from "./uploads.js";
import { filesLink, prefixOf } from "./values.js";

/** Only an administrator's browser loads these pages. */
const administration = () => loaded(Promise.all([import("./buckets.js"), import("./keys.js"), import("./snapshot.js")]));

/** `show` gets the parts of the path after the page's name. @type {Record<string, Page>} */
const PAGES = {
  files: {
    title: "Files",
    needs: "key",
    show: (root, [name, ...rest]) => (name ? folderPage(root, name, prefixOf(rest)) : bucketListPage(root)),
  },
  buckets: {
    title: "Buckets",
    needs: "admin",
    show: async (root, [bucket, name, ...rest]) => {
      const [{ bucketPage, bucketsPage }, , { snapshotPage }] = await administration();
      if (name) return snapshotPage(root, { bucket, name }, prefixOf(rest));
      return bucket ? bucketPage(root, bucket) : bucketsPage(root);
    },
  },
  keys: { title: "Keys", needs: "admin", show: async (root) => (await administration())[1].keysPage(root) },
  status: { title: "Status", needs: "admin", show: (root) => void watch(root, "Status", () => read("GetStatusPage")) },
};
/** @typedef {{title: string, needs: "key" | "admin", show: (root: HTMLElement, path: string[]) => unknown}} Page */

/** @param {string} selector */
const part = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

async function signOut() {
  const body = [h("p", "", "Signing out cancels the uploads that are still running.")];
  if (isUploading() && !(await ask({ title: "Sign out?", body, action: "Sign out", isDestructive: true, submit: cancelUploads }))) return;
  setKey(null);
  setAdmin(null);
  // A new document keeps nothing of this one.
  location.replace(location.pathname);
}

/** @param {string} current */
function drawFrame(current) {
  const labels = present([session.key?.label, session.admin?.label]);
  const names = session.admin?.seesCluster ? Object.keys(PAGES) : ["files", "buckets"];
  const links = names.map((name) =>
    h(
      "a",
      { href: `#/${name}`, ariaCurrent: name === current ? "page" : null },
      name === "buckets" && !session.admin ? "Administration" : PAGES[name].title,
    ),
  );
  part("nav").replaceChildren(...(labels.length ? links : []));
  part("#account").replaceChildren(
    ...(labels.length ? [healthBadge, h("span", "muted", labels.join(" · ")), button("Sign out", signOut)] : []),
  );
  watchHealth(current !== "status");
  // They are at hand when the server fails later. A page that needs them reports the error.
  if (session.admin) administration().catch(() => {});
}

/** S3 requests are signed for paths at the root, so they cannot follow the page below a prefix. */
function refusePrefix() {
  const advice = "Give the console a host name or a port of its own, and let the proxy pass every path unchanged.";
  const message = h("div", { className: "panel", role: "alert" }, empty("warning", "A path prefix is not supported", advice));
  part("main").replaceChildren(h("div", { className: "page", ariaBusy: "false" }, message));
}

async function show() {
  if (location.pathname !== "/_console/") return refusePrefix();
  if (location.hash.startsWith("#link=")) {
    const link = new URLSearchParams(location.hash.slice(1));
    const bucket = link.get("bucket");
    history.replaceState(null, "", bucket ? filesLink(bucket) : "#/files");
    if (isSecureContext) await redeem(link.get("link") ?? "");
  }
  await finish();
  const [asked, ...path] = location.hash.split("/").slice(1);
  const name = Object.hasOwn(PAGES, asked) ? asked : session.admin && !session.key ? "buckets" : "files";
  const page = PAGES[name];
  // A page that is still loading when the user leaves it draws into a detached element.
  const root = h("div", { className: "page", ariaBusy: "true" });
  part("main").replaceChildren(root);
  drawFrame(name);
  document.title = `${session[page.needs] ? page.title : "Sign in"} · Holdfast`;
  try {
    const choice = roleChoice();
    if (choice) root.append(choice);
    else if (session[page.needs]) await page.show(root, path.map(decodeURIComponent));
    else await signInPage(root);
  } catch (error) {
    root.append(
      h(
        "div",
        { className: "panel", role: "alert" },
        empty("warning", "This page cannot be shown", messageOf(error), button("Try again", refresh)),
      ),
    );
  }
  root.ariaBusy = "false";
  const title = root.querySelector("h1");
  if (title && (document.activeElement === document.body || document.activeElement?.closest("#top"))) {
    title.tabIndex = -1;
    title.focus({ preventScroll: true });
  }
}

addEventListener("hashchange", () => {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  void show();
});
addEventListener("refresh", show);
// A file that is dropped beside a folder's page would replace the console.
for (const type of ["dragover", "drop"]) addEventListener(type, (event) => event.preventDefault());
part("main").before(healthBanner);
void show();

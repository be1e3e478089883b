// Modal dialogs. The browser keeps the focus inside them, and closes them on Escape.

import { UnknownResult } from "./admin.js";
import { button, copyable, h, iconButton, problem, refresh } from "./dom.js";

/** @typedef {import("./dom.js").Child} Child */

/**
 * @param {string} title
 * @param {Child[]} body
 * @param {Child[]} actions
 * @param {string} [className]
 */
export function dialog(title, body, actions, className = "") {
  const errors = h("div", "errors");
  const node = h("dialog", { className, ariaLabel: title });
  const top = h(
    "header",
    "",
    h("h2", "", title),
    iconButton("close", "Close", () => node.close()),
  );
  const content = h("form", "", top, h("div", "body", ...body), errors, h("footer", "", ...actions));
  content.onsubmit = (event) => event.preventDefault();
  node.append(content);
  const closed = new Promise((resolve) => node.addEventListener("close", resolve)).then(() => node.remove());
  document.body.append(node);
  node.showModal();
  /** @type {?HTMLElement} */ (node.querySelector(".body :is(input:not([readonly]), select, textarea)"))?.focus();
  return { node, content, errors, closed, close: () => node.close() };
}

/**
 * A form that stays open until `submit` succeeds. Resolves to its result, or to undefined if the user gives up.
 * @template T
 * @param {object} form
 * @param {string} form.title
 * @param {Child[]} form.body
 * @param {string} form.action The label of the button.
 * @param {boolean} [form.isDestructive]
 * @param {() => string} [form.command] The command that does the same, as the fields stand.
 * @param {(closed: AbortSignal) => Promise<T>} form.submit
 * @returns {Promise<T | undefined>}
 */
export async function ask({ title, body, action, isDestructive, command, submit }) {
  const line = document.createTextNode(command?.() ?? "");
  const confirm = h("button", isDestructive ? "danger" : "primary", action);
  const cancel = button("Cancel", () => shown.close());
  const shown = dialog(title, [...body, command && copyable("The same as a command", line)], [cancel, confirm]);
  const closing = new AbortController();
  /** @type {Promise<T | undefined>} */
  let result = Promise.resolve(undefined);
  let isUnknown = false;

  const run = async () => {
    confirm.ariaDisabled = "true";
    shown.errors.replaceChildren();
    try {
      const value = await submit(closing.signal);
      shown.close();
      return value;
    } catch (error) {
      // The user has closed the form meanwhile, and must still learn of the failure.
      if (!shown.node.open) throw error;
      shown.errors.replaceChildren(problem(error));
      isUnknown = error instanceof UnknownResult;
      confirm.ariaDisabled = String(isUnknown);
      if (isUnknown) cancel.textContent = "Close and reload";
    }
  };
  shown.content.oninput = () => {
    line.data = command?.() ?? "";
  };
  shown.content.addEventListener("submit", () => {
    if (confirm.ariaDisabled !== "true") result = run();
  });
  await shown.closed;
  closing.abort();
  if (isUnknown) refresh();
  return result;
}

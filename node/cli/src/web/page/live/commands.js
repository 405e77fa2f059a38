// Commands with a button that copies them, and the daemon's sentences that contain them.

import { html } from "../dom.js";

const CONFIRMED_MS = 2000;

/** The last copy. Its button confirms it for a moment, also across a refresh. */
let copied = { text: "", label: "", at: 0 };

/** @param {string} text */
const copyLabel = text => copied.text === text && Date.now() - copied.at < CONFIRMED_MS ? copied.label : "Copy";

/** @param {string} text */
export const command = text => html("span", { class: "command" },
  html("code", {}, text), html("button", { class: "copy", "aria-live": "polite" }, copyLabel(text)));

/** A sentence of the daemon, whose commands stand between backticks. @param {string} text @returns {Child[]} */
export function sentence(text) {
  const parts = text.split(/`((?:lifeboat|virsh|systemctl|journalctl) [^`]*)`(?:\.$)?/);
  return parts.map((part, at) => at % 2 ? command(part) : part);
}

/** The same for a problem, which ends with its code. @param {string} problem */
export function problemText(problem) {
  const [tag = "", code] = / \[([a-z-]+)\]$/.exec(problem) ?? [];
  const text = problem.slice(0, problem.length - tag.length);
  return html("p", {}, ...sentence(text), code && " ", code && html("small", { class: "code" }, code));
}

/** Returns whether it worked. If not, the text stays selected. @param {Element} code */
async function copy(code) {
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
    return true;
  } catch {
    // A page on plain http has that interface only on loopback.
    getSelection()?.selectAllChildren(code);
    return document.execCommand("copy");
  }
}

document.addEventListener("click", async ({ target }) => {
  const code = target instanceof Element && target.matches(".copy") && target.previousElementSibling;
  if (!code) return;
  const text = code.textContent ?? "";
  copied = { text, label: await copy(code) ? "Copied" : "Selected", at: Date.now() };
  target.textContent = copied.label;
});

// The dialog of one VM. What the table does not have is fetched while it is open.

import { byId, html, note, onButton, put, toggle } from "../dom.js";
import { duration, optional, size, span } from "../format.js";
import { command, problemText } from "./commands.js";
import { ageChart, pointLine } from "./plots.js";
import { dataAge, focusVm, lastTest, retention, stateBadge } from "./table.js";

const HISTORY_EVERY_MS = 5000;
/** A screenshot is large, and changes only with a test. */
const SCREEN_EVERY_MS = 60_000;
const FETCH_TIMEOUT_MS = 30_000;
/** The commands of a recovery point, and what each does. */
const ACTIONS = new Map([
  ["test", "A test boots an isolated copy, and leaves the VM as it is."],
  ["recover", "A recovery takes the VM back to that point, without its later writes."],
  ["export", "An export gives you the disks of that point, and leaves the VM as it is."],
]);

/** @template T @typedef {{value?: T, error?: string, due: number}} Fetched */
/** @typedef {{id: string, history: Fetched<VmHistory>, screen: Fetched<LastScreen | null>, testAge: number}} Opened */

const dialog = /** @type {HTMLDialogElement} */ (byId("vm"));
/** @type {PresentVm[]} */
let knownVms = [];
/** @type {Opened | null} */
let opened = null;
let action = "test";

/** Returns the JSON at an address, or throws a sentence for the operator. @param {string} url */
export async function getJson(url) {
  const answer = await fetch(url, { cache: "no-store", signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) }).catch(() => {
    throw new Error("lifeboat web does not answer. Start it again, or run lifeboat status on any host.");
  });
  if (!answer.ok) throw new Error(await answer.text() || `HTTP status ${answer.status}`);
  return answer.json();
}

/** @param {Fetched<unknown>} part @param {string} url @param {number} everyMs */
async function refresh(part, url, everyMs) {
  if (Date.now() < part.due) return;
  part.due = Infinity;
  try {
    Object.assign(part, { value: await getJson(url), error: undefined, due: Date.now() + everyMs });
  } catch (error) {
    Object.assign(part, { value: undefined, error: /** @type {Error} */ (error).message, due: Date.now() + HISTORY_EVERY_MS });
  }
  showDetails();
}

/** @param {Fetched<unknown>} part */
const missing = part => note(part.error ?? "Loading…");

/** @param {Fetched<VmHistory>} history */
function showPoints(history) {
  const { points, unreachable = [], error } = history.value ?? {};
  const any = points?.length ? points : null;
  put("vm-actions", ...(any ? ["Commands to ", ...[...ACTIONS.keys()].map(key => toggle(key, key === action, key))] : []));
  put("vm-line", any && pointLine(any, byId("vm-body").clientWidth));
  put("vm-points",
    any && note(ACTIONS.get(action) ?? ""),
    !history.value ? missing(history) : !any ? note(error ?? "No reachable host has a recovery point of it.")
      : html("ul", { class: "commands" }, ...[...any].reverse().map(point => html("li", {},
        html("span", {}, html("b", {}, `${span(point.age_s)} ago`),
          html("small", {}, ` on ${point.host}, ${size(point.bytes)}${point.quiesced ? ", quiesced" : ""}`)),
        command(point.commands[action])))),
    unreachable.length > 0 && note(`The list may be incomplete: no answer from ${unreachable.join(", ")}.`));
}

/** @param {PresentVm} vm @param {Fetched<LastScreen | null>} screen */
function showTest(vm, screen) {
  const { last_test: test } = vm;
  put("vm-test", !test ? note(vm.points === null ? "No test is known." : "Its present replica has never been tested.") : html("p", {},
    lastTest(vm), optional(test.boot_ms, ms => `. Its copy was ready after ${duration(ms)}.`, ""), test.reason && ` ${test.reason}`));
  const last = screen.value;
  put("vm-screen", test && (last === undefined ? missing(screen)
    : !last ? note("No reachable host has its screenshot or serial output. They stay on the host where the test was started.")
    : html("figure", {},
      last.png && html("img", { alt: `The screen of the copy of ${vm.name}`, src: `data:image/png;base64,${last.png}` }),
      last.serial && html("div", { class: "serial", tabindex: 0, role: "group", "aria-label": "Serial output" }, html("pre", {}, last.serial)),
      html("figcaption", { class: "note" }, `From test ${last.operation}, which began ${duration(last.age_ms)} ago.`,
        !last.png && " There is no screenshot.", !last.serial && " There is no serial output."))));
}

/** @param {PresentVm[]} vms */
export function showDetails(vms = knownVms) {
  knownVms = vms;
  if (!opened) return;
  const { id, history, screen } = opened;
  const vm = vms.find(one => one.id === id);
  byId("vm-body").hidden = !vm;
  put("vm-state", vm ? stateBadge(vm) : "No host lists it any more.");
  if (!vm) return;
  const [url, testAge] = [`vms/${encodeURIComponent(id)}`, vm.last_test?.age_s ?? Infinity];
  // A younger test is a new one. Its screen may take a moment to be stored and listed.
  if (testAge < opened.testAge - 2) screen.due = Math.min(screen.due, Date.now() + HISTORY_EVERY_MS);
  opened.testAge = testAge;
  refresh(history, `${url}/history.json`, HISTORY_EVERY_MS);
  if (vm.last_test) refresh(screen, `${url}/screen.json`, SCREEN_EVERY_MS);

  put("vm-name", vm.name);
  /** @type {[string, Child][]} */
  const facts = [
    ["Host", vm.site ? `${vm.host} (site ${vm.site})` : vm.host], ["At home", vm.home ? `no, left ${vm.home}` : "yes"], ["Replica on", vm.replica_host ?? "–"],
    ["Interval", optional(vm.every_s, span)], ["Data age", dataAge(vm)], ["Keeps", retention(vm)], ["Failover", vm.failover ?? "–"],
  ];
  put("vm-facts", ...facts.map(([title, value]) => html("div", {}, html("dt", {}, title), html("dd", {}, value))));
  put("vm-step", vm.next_step && html("div", { class: `problem ${vm.level}` },
    html("b", {}, `Next step: ${vm.next_step.action}`), problemText(vm.next_step.detail)));
  showPoints(history);
  const ages = history.value?.data_ages;
  put("vm-ages", ...(!ages ? [missing(history)]
    : ages.length ? ageChart(ages, byId("vm-body").clientWidth) : [note("None has been recorded in the last day.")]));
  showTest(vm, screen);
  put("vm-commands", !vm.commands.length ? note("None applies now.") : html("ul", { class: "commands" },
    ...vm.commands.map(one => html("li", {}, html("span", {}, one.label), command(one.command)))));
}

/** @param {string} id */
function openVm(id) {
  [opened, action] = [{ id, history: { due: 0 }, screen: { due: 0 }, testAge: 0 }, "test"];
  dialog.showModal();
  showDetails();
  dialog.scrollTop = 0;
}

// The whole row opens its VM. The button in it is for the keyboard.
byId("vms").addEventListener("click", ({ target }) => {
  const button = target instanceof Element && target.closest("tr")?.querySelector("[name=open]");
  if (button instanceof HTMLButtonElement && (button === target || getSelection()?.isCollapsed)) openVm(button.value);
});
onButton("vm-actions", chosen => {
  action = chosen;
  showDetails();
});
byId("vm-close").addEventListener("click", () => dialog.close());
dialog.addEventListener("close", () => {
  if (dialog.open) return;
  if (opened) focusVm(opened.id);
  opened = null;
});

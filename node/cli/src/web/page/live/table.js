// The one table of VMs. Its cells have the words of `lifeboat status`.

import { badge, bar, byId, html } from "../dom.js";
import { byName, span } from "../format.js";
import { listing } from "../listing.js";

/** Each state, with its title and CSS class. */
const STATES = new Map([
  ["conflict", ["Conflict", "bad"]],
  ["unreachable", ["Unreachable", "bad"]],
  ["in_doubt", ["In doubt", "warning"]],
  ["recovering", ["Recovering", "busy"]],
  ["migrating", ["Migrating", "busy"]],
  ["running", ["Running", "good"]],
  ["paused", ["Paused", "neutral"]],
  ["shut_off", ["Shut off", "neutral"]],
]);
const LEVELS = ["bad", "warning", "neutral", "good"];
const WITHOUT_AGE = new Map([["first_copy", "copying"], ["shared_storage", "shared"], ["none", "no replica"], ["declined", "declined"]]);
const TEST_LOOKS = new Map([["passed", "good"], ["failed", "bad"], ["unverified", "warning"]]);

/** @param {PresentVm} vm */
const stateText = vm => vm.state.replace("_", " ");

/** @param {PresentVm} vm */
export const stateBadge = vm => badge(STATES.get(vm.state)?.[1] ?? "neutral", stateText(vm));

/** @param {PresentVm} vm */
export function dataAge({ data_age_s: age, target_s: target, protection }) {
  if (age === null) return WITHOUT_AGE.get(protection) ?? "–";
  return html("span", { class: "age" }, span(age), target !== null && html("small", {}, ` of ${span(target)}`),
    target !== null && bar([age / target, age > target ? "warning" : "neutral"]));
}

/** @param {PresentVm} vm */
export function retention({ keep, points }) {
  if (!keep) return points === null ? "–" : `${points}\u00a0${points === 1 ? "point" : "points"}`;
  const kinds = ["recent", "hourly", "daily", "weekly", "monthly"].filter(kind => keep[kind]);
  return kinds.map(kind => `${keep[kind]}\u00a0${kind}`).join(", ") || "latest";
}

/** @param {PresentVm} vm */
export function lastTest({ last_test: test, points, home }) {
  if (!test && points === null) return "–";
  if (!test) return home === null ? "never" : "not since it left";
  return html("span", {}, html("span", { class: `toned ${TEST_LOOKS.get(test.outcome) ?? "neutral"}` }, test.outcome),
    html("small", {}, ` ${span(test.age_s)} ago`));
}

/** While a task works on a VM, that is its next step. @param {VmRow} vm */
function nextStep({ activity, next_step: step, level }) {
  if (activity) {
    return html("span", { class: `toned ${activity.look}` }, activity.text, activity.part !== undefined && bar([activity.part, "busy"]));
  }
  return step ? html("span", { class: `toned ${level}` }, step.action) : "–";
}

/** @param {VmRow} vm */
const urgency = vm => vm.activity?.look === "bad" ? -2 : vm.activity?.look === "busy" ? -1 : LEVELS.indexOf(vm.level);

/** Whether any VM has opted in to failover. */
let hasFailover = false;

/** @param {VmRow[]} rows @param {(title: string) => Child} head */
function drawVms(rows, head) {
  /** Title, CSS class and content. @type {[string, string, (vm: VmRow) => Child][]} */
  const all = [
    ["VM", "name", vm => html("button", { name: "open", value: vm.id, "aria-haspopup": "dialog" }, vm.name)],
    ["Host", "host", vm => vm.host],
    ["State", "state", stateBadge],
    ["At home", "home", vm => vm.home ? `no, left ${vm.home}` : "yes"],
    ["Data age", "data-age", dataAge],
    ["Keeps", "keeps", retention],
    ["Last test", "test", lastTest],
    ["Failover", "failover", vm => vm.failover ?? "–"],
    ["Next step", "next", nextStep],
  ];
  const columns = all.filter(([title]) => hasFailover || title !== "Failover");
  return html("table", {},
    html("thead", {}, html("tr", {}, ...columns.map(([title]) => html("th", {}, title in SORTS ? head(title) : title)))),
    html("tbody", {}, ...rows.map(vm => html("tr", { class: vm.level }, ...columns.map(([title, look, cell]) =>
      html("td", { class: look, "data-title": title }, cell(vm)))))));
}

/** @type {Record<string, (one: VmRow, other: VmRow) => number>} */
const SORTS = {
  VM: (one, other) => byName(one.name, other.name),
  Host: (one, other) => byName(one.host, other.host),
  State: (one, other) => byName(one.state, other.state),
  "At home": (one, other) => Number(!one.home) - Number(!other.home) || byName(one.home ?? "", other.home ?? ""),
  "Data age": (one, other) => (other.data_age_s ?? -1) - (one.data_age_s ?? -1),
  "Last test": (one, other) => (other.last_test?.age_s ?? Number.MAX_VALUE) - (one.last_test?.age_s ?? Number.MAX_VALUE),
  "Next step": (one, other) => urgency(one) - urgency(other),
};

const vmTable = listing({
  kinds: [...STATES].map(([state, [title]]) => [state, title]),
  orders: SORTS,
  order: "Next step",
  text: vm => [
    vm.name, vm.host, stateText(vm), vm.home, WITHOUT_AGE.get(vm.protection), vm.last_test?.outcome, vm.failover,
    vm.activity?.text ?? vm.next_step?.action,
  ].join(" "),
  draw: drawVms,
});

/** Rows move, and the focus must stay with its VM. @param {string} id */
export const focusVm = id =>
  [...byId("vms").querySelectorAll("button")].find(button => button.value === id)?.focus({ preventScroll: true });

/** @param {PresentVm[]} vms @param {Map<string, Activity>} doing */
export function showVms(vms, doing) {
  hasFailover = vms.some(vm => vm.failover);
  const focused = document.querySelector("[name=open]:focus")?.getAttribute("value");
  vmTable.show(vms.map(vm => ({ ...vm, kind: vm.state, activity: doing.get(vm.id) })));
  if (focused) focusVm(focused);
}

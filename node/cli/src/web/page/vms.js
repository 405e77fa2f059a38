// The table of VMs: one row per VM, filtered, sorted and shown a page at a time.

import { badge, bar, byId, html, note, onButton, put, table, toggle } from "./dom.js";
import { byName, count, duration, optional, size } from "./format.js";
import { findingsText } from "./readiness.js";
import { recoveredFrom } from "./recoveries.js";

const PAGE_ROWS = 50;
/** The kinds of rows in their default order, each with its title and CSS class. */
const KINDS = new Map([
  ["risk", ["At risk", "bad"]],
  ["migrating", ["Migrating", "busy"]],
  ["waiting", ["Waiting", "neutral"]],
  ["recovered", ["Recovered", "warning"]],
  ["arrived", ["Arrived", "good"]],
  ["ready", ["Ready", "good"]],
  ["other", ["Other", "neutral"]],
]);
const RANKS = new Map([...KINDS.keys()].map((kind, at) => [kind, at]));
/** @type {Record<string, (one: Row, other: Row) => number>} */
const ORDERS = {
  VM: (one, other) => byName(one.name, other.name),
  State: (one, other) => Number(RANKS.get(one.kind)) - Number(RANKS.get(other.kind)) || ORDERS.Priority(one, other),
  Host: (one, other) => byName(one.host, other.host),
  Priority: (one, other) => (other.priority ?? -1) - (one.priority ?? -1),
  Group: (one, other) => Number(!one.group) - Number(!other.group) || byName(one.group, other.group),
  Memory: (one, other) => (other.memory ?? 0) - (one.memory ?? 0),
};

const listing = { rows: /** @type {Row[]} */ ([]), kind: "", order: "State", direction: 1, page: 0, printing: false };
const search = /** @type {HTMLInputElement} */ (byId("search"));

/** @param {Vm} vm */
export const isMigrating = vm => ["moving", "switching", "committing"].includes(vm.state);

/** Merges the entries of a VM that several hosts list. @param {Vm[]} vms @returns {Map<string, Row>} */
function baseRows(vms) {
  /** @param {Vm} vm */
  const weight = vm => vm.state === "arriving" ? 0 : vm.run_state === "shut_off" ? 1 : vm.heard ? 3 : 2;
  const targets = new Map(vms.filter(vm => vm.state === "arriving").map(vm => [vm.id, vm.host]));
  // The heaviest entry comes last, and so is the one that the map keeps.
  return new Map([...vms].sort((one, other) => weight(one) - weight(other)).map(vm => {
    const migrating = vm.heard && isMigrating(vm);
    const label = vm.state === "resting" ? vm.run_state.replace("_", " ") : vm.state.replace(/^unknown$/, "in doubt");
    const target = migrating && targets.get(vm.id);
    return [vm.id, {
      id: vm.id, name: vm.name, priority: vm.priority, group: vm.group ?? "", memory: vm.memory_bytes,
      host: target ? `${vm.host} → ${target}` : vm.host,
      kind: migrating ? "migrating" : "other",
      label: vm.heard ? label : "unreachable",
      progress: migrating ? 1 - vm.remaining_bytes / vm.memory_bytes : undefined,
      detail: vm.reasons.join("; ") || (migrating ? `${size(vm.remaining_bytes)} to send` : ""),
    }];
  }));
}

/** @param {Vm[]} vms @param {Outlook} outlook @param {EvacuationReport} report */
export function evacuationRows(vms, outlook, { evacuation, arrived, waiting, recovered, restarted = {}, services = [], replica_age_s: ages = {} }) {
  const rows = baseRows(vms);
  /** A VM may be in the report although no host lists it. @param {{id: string, name: string}} vm */
  const rowOf = ({ id, name }) => {
    const row = rows.get(id) ?? { id, name, kind: "other", label: "not listed", host: "", group: "", detail: "" };
    rows.set(id, row);
    return row;
  };
  for (const row of waiting.map(rowOf).filter(row => row.kind === "other")) {
    row.kind = "waiting";
    if (evacuation.state !== "active") row.label = "not moved";
  }
  for (const vm of arrived) {
    const downtime = vm.ran ? `, downtime ${optional(vm.downtime_ms, duration, "unknown")}` : ", was not running";
    const attempts = vm.attempts > 1 ? `, ${vm.attempts} attempts` : "";
    const restart = restarted[vm.id];
    const stop = restart?.forced ? ", powered off, as after a crash" : restart?.forced === false ? ", with every write" : "";
    const how = vm.ran && !restart ? ", live" : stop;
    Object.assign(rowOf(vm), {
      kind: "arrived", label: restart ? "restarted" : "arrived", host: `${vm.from} → ${vm.to}`, progress: undefined,
      detail: `at ${duration(vm.end_ms)}, took ${duration(vm.end_ms - vm.start_ms)}${downtime}${attempts}${how}`,
    });
  }
  for (const vm of recovered) {
    Object.assign(rowOf(vm), {
      kind: "recovered", label: "recovered", host: `${vm.from} → ${vm.to}`, progress: undefined, detail: recoveredFrom(vm),
    });
  }
  for (const { id, answered_after_ms: after, failure } of services) {
    const row = rows.get(id);
    if (row) row.detail += `; ${failure ?? optional(after, ms => `its service answered after ${duration(ms)}`, "its service is awaited")}`;
  }
  for (const risk of outlook.at_risk) Object.assign(rowOf(risk), { kind: "risk", detail: risk.why });
  for (const row of waiting.filter(vm => !vm.heard).map(rowOf)) {
    row.label = "left behind";
    if (row.id in ages) row.detail += `${row.detail && "; "}its replica is ${duration(ages[row.id] * 1000)} old`;
  }
  return [...rows.values()];
}

/** @param {Vm[]} vms @param {Diagnosis | null} diagnosis */
export function readinessRows(vms, diagnosis) {
  const rows = baseRows(vms);
  for (const vm of diagnosis?.vms ?? []) {
    const row = rows.get(vm.id);
    if (!row || row.label === "unreachable") continue;
    const [kind, label] = vm.ready ? ["ready", "ready"] : ["risk", "not ready"];
    Object.assign(row, { kind, label, detail: findingsText(vm) });
  }
  return [...rows.values()];
}

/** @param {Row[]} rows */
export function showVms(rows = listing.rows) {
  listing.rows = rows;
  const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = rows.filter(({ name, id, host, group, label, detail }) => {
    const text = `${name} ${host} ${group} ${label} ${detail}`.toLowerCase();
    // A short word would match many UUIDs by chance.
    return words.every(word => text.includes(word) || (word.length >= 8 && id.startsWith(word)));
  });
  put("kinds", toggle("", !listing.kind, `All ${count(found.length)}`), ...[...KINDS].map(([kind, [title]]) => {
    const [matches, chosen] = [found.filter(row => row.kind === kind).length, listing.kind === kind];
    return (matches > 0 || chosen) && toggle(kind, chosen, `${title} ${count(matches)}`);
  }));
  const shown = found.filter(row => !listing.kind || row.kind === listing.kind)
    .sort((one, other) => listing.direction * ORDERS[listing.order](one, other) || ORDERS.VM(one, other));
  const pages = Math.max(Math.ceil(shown.length / PAGE_ROWS), 1);
  listing.page = Math.min(listing.page, pages - 1);
  const first = listing.page * PAGE_ROWS;
  const visible = listing.printing ? shown : shown.slice(first, first + PAGE_ROWS);

  /** @param {string} title @returns {Child} */
  const head = title => html("button", { value: title }, title,
    listing.order === title && (listing.direction > 0 ? " ▾" : " ▴"));
  put("vms", !shown.length ? note(rows.length ? "No VM matches." : "No host has reported any VMs.") : table([
    [head("VM"), "name"], [head("State")], [head("Host")], [head("Priority"), "number"], [head("Group")],
    [head("Memory"), "number"], ["Details", "text"],
  ], visible.map(row => [
    html("span", { title: row.id }, row.name), badge(KINDS.get(row.kind)?.[1] ?? "", row.label), row.host,
    row.priority ?? "–", row.group || "–", optional(row.memory, size),
    html("span", {}, row.progress !== undefined && bar([row.progress, "busy"]), row.detail),
  ])));
  /** @param {string} text @param {number} page */
  const turn = (text, page) => html("button", { value: page, ...(page < 0 || page >= pages ? { disabled: "" } : {}) }, text);
  put("pager", ...(pages === 1 ? [] : [
    html("span", {}, `${count(first + 1)}–${count(first + visible.length)} of ${count(shown.length)}`),
    turn("Previous", listing.page - 1), turn("Next", listing.page + 1),
  ]));
}

/** @param {Partial<typeof listing>} change */
function relist(change) {
  Object.assign(listing, { page: 0 }, change);
  showVms();
}

search.addEventListener("input", () => relist({}));
onButton("kinds", kind => relist({ kind }));
onButton("pager", page => relist({ page: Number(page) }));
onButton("vms", order => relist({ order, direction: order === listing.order ? -listing.direction : 1 }));
onButton("risks", kind => {
  search.value = "";
  relist({ kind });
  search.scrollIntoView();
});
addEventListener("beforeprint", () => relist({ printing: true }));
addEventListener("afterprint", () => relist({ printing: false }));

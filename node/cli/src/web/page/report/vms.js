// The report's table of VMs: what the evacuation did with each.

import { isMigrating } from "../charts.js";
import { badge, bar, html, onButton, table } from "../dom.js";
import { byName, duration, optional, size } from "../format.js";
import { listing } from "../listing.js";
import { recoveredFrom } from "./tables.js";

/** The kinds of rows in their default order, each with its title and CSS class. */
const KINDS = new Map([
  ["risk", ["At risk", "bad"]],
  ["migrating", ["Migrating", "busy"]],
  ["waiting", ["Waiting", "neutral"]],
  ["recovered", ["Recovered", "warning"]],
  ["arrived", ["Arrived", "good"]],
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

export const vmList = listing({
  kinds: [...KINDS].map(([kind, [title]]) => [kind, title]),
  orders: ORDERS,
  order: "State",
  text: ({ name, host, group, label, detail }) => `${name} ${host} ${group} ${label} ${detail}`,
  draw: (rows, head) => table([
    [head("VM"), "name"], [head("State")], [head("Host")], [head("Priority"), "number"], [head("Group")],
    [head("Memory"), "number"], ["Details", "text"],
  ], rows.map(row => [
    html("span", { title: row.id }, row.name), badge(KINDS.get(row.kind)?.[1] ?? "", row.label), row.host,
    row.priority ?? "–", row.group || "–", optional(row.memory, size),
    html("span", {}, row.progress !== undefined && bar([row.progress, "busy"]), row.detail),
  ])),
});

onButton("risks", vmList.choose);

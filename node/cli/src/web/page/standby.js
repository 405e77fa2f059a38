// The table of standby replicas, and how long an evacuation would take.

import { badge, byId, note, put, table } from "./dom.js";
import { byName, count, duration, optional, size } from "./format.js";

/** @param {Replica} replica @returns {[Level, string]} */
function replicaState({ state, overdue, problem }) {
  if (overdue) return ["bad", `${state}, overdue`];
  if (problem) return ["warning", `${state}, failing`];
  return [state === "detached" ? "warning" : "neutral", state];
}

/** @param {EvacuationTime} one */
function evacuationTime({ site, duration_ms: ms, bytes, blocked_vms: blocked, capacity_assumed: assumed, unknown_hosts: unknown }) {
  if (ms === null) return `No VM could leave site ${site} now.`;
  return [
    `Evacuating site ${site} would take about ${duration(ms)} now, for ${size(bytes)}.`,
    assumed && "The link's capacity is only assumed.",
    blocked && `Blocked VMs, not counted: ${count(blocked)}.`,
    unknown.length && `The VMs of ${unknown.join(", ")} are unknown.`,
  ].filter(Boolean).join(" ");
}

/** @param {Standby | null | undefined} standby */
export function showStandby(standby) {
  byId("standby").hidden = !standby?.replicas.length;
  if (!standby) return;
  const { replicas, replicas_unknown_on: unknown, evacuation_times: times } = standby;
  put("standby-notes", ...times.map(evacuationTime).map(note),
    unknown.length > 0 && note(`The list may be incomplete: no answer from ${unknown.join(", ")}.`));
  /** @param {number} seconds */
  const span = seconds => duration(seconds * 1000);
  const sorted = [...replicas].sort((one, other) => Number(other.overdue) - Number(one.overdue)
    || Number(!one.problem) - Number(!other.problem) || byName(one.name, other.name));
  put("replicas", table([
    ["VM", "name"], ["Host"], ["Replica host"], ["Age", "number"], ["Interval", "number"], ["Pending", "number"],
    ["State"], ["Problem", "text"], ["Points", "number"], ["Last test"],
  ], sorted.map(one => [
    one.name, one.host, one.replica_host, optional(one.age_s, span, "none"), span(one.every_s),
    optional(one.pending_bytes, size), badge(...replicaState(one)), one.problem, optional(one.points, count),
    one.last_test ? `${one.last_test.outcome} ${span(one.last_test.age_s)} ago` : optional(one.test_age_s, age => `passed ${span(age)} ago`, "never"),
  ])));
}

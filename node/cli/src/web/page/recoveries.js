// The table of ownership conflicts and recoveries, shown with or without an evacuation.

import { badge, byId, put, table } from "./dom.js";
import { byName, duration, optional } from "./format.js";

/** @param {Recovered} one */
export const recoveredFrom = one =>
  optional(one.data_age_ms, ms => `from data ${duration(ms)} old`, "from shared storage");

/** @param {State["status"]} status */
export function showRecoveries({ recoveries = [], conflicts = [] }) {
  byId("recoveries-card").hidden = !recoveries.length && !conflicts.length;
  const sorted = [...recoveries].sort((one, other) => byName(one.name, other.name) || other.epoch - one.epoch);
  put("recoveries", table([["VM", "name"], ["State"], ["Hosts"], ["Details", "text"]], [
    ...conflicts.map(({ name, hosts }) =>
      [name, badge("bad", "conflict"), hosts.join(", "), "Several hosts own it. Choose one with lifeboat resolve."]),
    ...sorted.map(one => [one.name, badge("warning", "recovered"), `${one.from} → ${one.to}`, recoveredFrom(one)]),
  ]));
}

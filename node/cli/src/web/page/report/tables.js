// The report's tables of conflicts and recoveries, hosts, links and evacuations.

import { hostState, isHeard, showLinks, sortedHosts } from "../cluster.js";
import { badge, byId, note, put, table } from "../dom.js";
import { byName, count, duration, optional, rate, size } from "../format.js";
import { route } from "./summary.js";

/** @param {Recovered} one */
export const recoveredFrom = one =>
  optional(one.data_age_ms, ms => `from data ${duration(ms)} old`, "from shared storage");

/** @param {Status} status */
export function showRecoveries({ recoveries = [], conflicts = [] }) {
  byId("recoveries-card").hidden = !recoveries.length && !conflicts.length;
  const sorted = [...recoveries].sort((one, other) => byName(one.name, other.name) || other.epoch - one.epoch);
  put("recoveries", table([["VM", "name"], ["State"], ["Hosts"], ["Details", "text"]], [
    ...conflicts.map(({ name, hosts }) =>
      [name, badge("bad", "conflict"), hosts.join(", "), "Several hosts own it. Choose one with lifeboat resolve."]),
    ...sorted.map(one => [one.name, badge("warning", "recovered"), `${one.from} → ${one.to}`, recoveredFrom(one)]),
  ]));
}

/** @param {Status} status */
export function showCluster({ hosts, links, evacuations, data_age_ms: dataAges }) {
  const ages = new Map(Object.entries(dataAges ?? {}));
  put("hosts", table([
    ["Host", "name"], ["Site"], ["State"], ["Arrivals"],
    ...["Battery", "VMs remaining", "Free memory", "Sending", "Receiving", "Data age"]
      .map(title => /** @type {[string, string]} */ ([title, "number"])),
  ], sortedHosts(hosts).map(host => [
    host.name, host.site, badge(...hostState(host)),
    ...[
      host.takes_arrivals ? "accepted" : badge("warning", "drained"),
      optional(host.runtime_left_ms, duration), count(host.vms_left + host.vms_stuck),
      `${size(host.memory_free_bytes)} of ${size(host.memory_total_bytes)}`,
      rate(host.nic_sent_bytes_per_sec), rate(host.nic_received_bytes_per_sec),
    ].map(cell => isHeard(host) ? cell : "–"),
    optional(ages.get(host.name), duration),
  ])));
  showLinks(links);
  put("evacuations", !evacuations.length ? note("No evacuation has been started.") : table([
    ["Evacuation", "name"], ["Route"], ["State"], ["Started", "number"], ["Deadline", "number"], ["Arrived", "number"],
  ], [...evacuations].reverse().map(one => [
    one.id, route(one) + (one.partial ? " (partial)" : ""),
    one.state + (one.merged_into ? `, merged into ${one.merged_into}` : ""),
    `${duration(one.age_ms)} ago`, optional(one.deadline_ms, duration, "none"), count(one.vms_arrived),
  ])));
}

// The tables of hosts, links and evacuations.

import { badge, bar, html, note, put, table } from "./dom.js";
import { byName, count, duration, optional, rate, size } from "./format.js";
import { route } from "./summary.js";

/** @param {Host} host */
export const isHeard = host => host.state === "alive" || host.state === "suspected";

/** @param {Host} host @returns {[Level, string]} */
function hostState(host) {
  if (host.state === "dead") return ["bad", "unreachable"];
  if (!isHeard(host)) return ["warning", host.state === "left" ? "stopped" : "not seen yet"];
  if (!host.hypervisor_up) return ["bad", "no hypervisor"];
  if (host.lacks) return ["bad", `no ${host.lacks}`];
  return [host.state === "alive" ? "good" : "warning", host.state];
}

/** @param {State["status"]} status */
export function showCluster({ hosts, links, evacuations, data_age_ms: dataAges }) {
  const ages = new Map(Object.entries(dataAges ?? {}));
  /** @param {Host} host */
  const isWell = host => Number(hostState(host)[0] === "good");
  const sorted = [...hosts].sort((one, other) =>
    isWell(one) - isWell(other) || byName(one.site, other.site) || byName(one.name, other.name));
  put("hosts", table([
    ["Host", "name"], ["Site"], ["State"], ["Arrivals"],
    ...["Battery", "VMs remaining", "Free memory", "Sending", "Receiving", "Data age"]
      .map(title => /** @type {[string, string]} */ ([title, "number"])),
  ], sorted.map(host => [
    host.name, host.site, badge(...hostState(host)),
    ...[
      host.takes_arrivals ? "accepted" : badge("warning", "drained"),
      optional(host.runtime_left_ms, duration), count(host.vms_left + host.vms_stuck),
      `${size(host.memory_free_bytes)} of ${size(host.memory_total_bytes)}`,
      rate(host.nic_sent_bytes_per_sec), rate(host.nic_received_bytes_per_sec),
    ].map(cell => isHeard(host) ? cell : "–"),
    optional(ages.get(host.name), duration),
  ])));

  put("links", !links.length ? note("There is only one site.") : table([
    ["Link", "name"], ["Capacity"], ["Traffic"], ["Shares", "text"],
  ], links.map(link => [
    link.name,
    rate(link.capacity_bytes_per_sec) + (link.capacity_assumed ? " (assumed)" : ""),
    html("span", {}, bar([link.arrived_bytes_per_sec / link.capacity_bytes_per_sec, "busy"]), rate(link.arrived_bytes_per_sec)),
    link.senders.filter(one => one.tokens).map(one => `${one.host} ${one.tokens / 10}%`).join(", ") || "–",
  ])));

  put("evacuations", !evacuations.length ? note("No evacuation has been started.") : table([
    ["Evacuation", "name"], ["Route"], ["State"], ["Started", "number"], ["Deadline", "number"], ["Arrived", "number"],
  ], [...evacuations].reverse().map(one => [
    one.id, route(one) + (one.partial ? " (partial)" : ""),
    one.state + (one.merged_into ? `, merged into ${one.merged_into}` : ""),
    `${duration(one.age_ms)} ago`, optional(one.deadline_ms, duration, "none"), count(one.vms_arrived),
  ])));
}

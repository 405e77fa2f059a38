// The hosts and the links.

import { bar, html, note, put, table } from "./dom.js";
import { byName, rate } from "./format.js";

/** @param {Host} host */
export const isHeard = host => host.state === "alive" || host.state === "suspected";

/** @param {Host} host @returns {[Level, string]} */
export function hostState(host) {
  if (host.state === "dead") return ["bad", "unreachable"];
  if (!isHeard(host)) return ["warning", host.state === "left" ? "stopped" : "not seen yet"];
  if (!host.hypervisor_up) return ["bad", "no hypervisor"];
  if (host.lacks) return ["bad", `no ${host.lacks}`];
  return [host.state === "alive" ? "good" : "warning", host.state];
}

/** Those that are not well come first. @param {Host[]} hosts */
export function sortedHosts(hosts) {
  /** @param {Host} host */
  const isWell = host => Number(hostState(host)[0] === "good");
  return [...hosts].sort((one, other) =>
    isWell(one) - isWell(other) || byName(one.site, other.site) || byName(one.name, other.name));
}

/** @param {Link[]} links */
export function showLinks(links) {
  put("links", !links.length ? note("There is only one site.") : table([
    ["Link", "name"], ["Capacity"], ["Traffic"], ["Shares", "text"],
  ], links.map(link => [
    link.name,
    rate(link.capacity_bytes_per_sec) + (link.capacity_assumed ? " (assumed)" : ""),
    html("span", {}, bar([link.arrived_bytes_per_sec / link.capacity_bytes_per_sec, "busy"]), rate(link.arrived_bytes_per_sec)),
    link.senders.filter(one => one.tokens).map(one => `${one.host} ${one.tokens / 10}%`).join(", ") || "–",
  ])));
}

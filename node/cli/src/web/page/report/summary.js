// The top of the report: the verdict, the figures behind it, VMs at risk and problems.

import { race } from "../charts.js";
import { bar, byId, html, note, put } from "../dom.js";
import { count, duration, optional, parseProblem, size } from "../format.js";

const RISKS_SHOWN = 5;
const PROBLEMS_SHOWN = 100;

/** @param {string} label @param {string} value @param {string} hint */
const tile = (label, value, hint, look = "") => html("div", { class: `tile ${look}` },
  html("dt", {}, label), html("dd", { class: "value" }, value), html("dd", { class: "note" }, hint));

/** @param {Evacuation} one */
export const route = one => `${one.from.join(", ")} → ${one.to.join(", ")}`;

/** @param {Snapshot} state @param {Outlook} outlook @param {EvacuationReport} report @returns {Summary} */
export function evacuationSummary(state, outlook, report) {
  const { evacuation: one, measures } = report;
  const { vms_arrived: arrived, vms_remaining: remaining, vms_total: total, at_risk: risks } = outlook;
  const active = one.state === "active";
  const tiles = [
    tile("VMs out", count(arrived), `of ${count(total)}`),
    tile(active ? "Remaining" : "Not moved", count(remaining), active ? `${size(one.bytes_left)} to send` : ""),
    tile("At risk", count(risks.length), "", risks.length ? "bad" : ""),
  ];
  if (outlook.vms_recovered) tiles.push(tile("Recovered", count(outlook.vms_recovered), "not migrated", "warning"));
  if (!active && measures) {
    tiles.push(
      tile("Total time", duration(measures.total_ms),
        optional(one.deadline_ms, ms => `deadline ${duration(ms)}`, "no deadline")),
      tile("Longest downtime", optional(measures.max_downtime_ms, duration, "unknown"),
        measures.pauses_not_known ? `unknown for ${count(measures.pauses_not_known)}` : ""),
      tile("Sent", optional(measures.bytes_sent, size, "unknown"),
        measures.vms_not_counted ? `unknown for ${count(measures.vms_not_counted)}` : ""));
    const saved = report.savings?.total;
    if (saved) {
      const { zero_bytes: zeros, deduplicated_bytes: deduplicated, compressed_bytes: compressed } = saved;
      tiles.push(tile("Saved", size(zeros + deduplicated + compressed),
        `zero pages ${size(zeros)}, deduplication ${size(deduplicated)}, compression ${size(compressed)}`));
    }
  }
  const arrivedIds = new Set(report.arrived.map(vm => vm.id));
  const unsafe = risks.filter(risk => arrivedIds.has(risk.id)).length;
  // Pinned and unselected VMs are not in the counts. A verdict must not suggest that the sources end up empty.
  const [sources, counted] = [new Set(one.sources), new Set(report.waiting.map(vm => vm.id))];
  const others = !active && one.state !== "done" ? 0 : state.vms.filter(vm =>
    sources.has(vm.host) && vm.run_state === "running" && !counted.has(vm.id) && !arrivedIds.has(vm.id)).length;
  const scope = outlook.partial ? "Partial evacuation" : "Evacuation";
  const drained = one.state === "done" && !outlook.partial ? ` · still drained; to reopen: lifeboat cancel ${one.id}` : "";
  return {
    ...outlook,
    detail: outlook.detail + (others ? ` Not included, and still running at the source: ${count(others)}.` : ""),
    subject: `${scope} ${one.id} · ${route(one)} · ${one.state} · started ${duration(one.age_ms)} ago${drained}`,
    progress: bar([(arrived - unsafe) / total, "good"], [outlook.vms_recovered / total, "warning"], [risks.length / total, "bad"]),
    tiles,
    race: active ? race(outlook, one) : [],
    risks,
    problems: [...state.problems, ...outlook.problems].map(parseProblem),
  };
}

/**
 * An outage at any site overrides a verdict that does not already reflect it.
 * @param {Snapshot} state @param {Summary} summary @param {boolean} evacuating @returns {Summary}
 */
export function withOutage({ status }, summary, evacuating) {
  const stranded = status.stranded_vms?.length;
  if (stranded && !(evacuating && summary.level === "bad")) {
    return { ...summary, level: "bad", headline: "VMs are down", detail: `Left behind on unreachable hosts: ${count(stranded)}.` };
  }
  const sites = new Set(status.hosts.filter(host => status.power?.[host.name]?.on_battery).map(host => host.site));
  return !sites.size || evacuating ? summary
    : { ...summary, level: "bad", headline: "On battery", detail: `Mains has failed at site ${[...sites].join(", ")}.` };
}

/** @param {Problem} problem */
function problemItem({ what, step, code }) {
  const parts = step.split(/`((?:lifeboat|virsh|systemctl|journalctl) [^`]*)`/);
  return html("li", { class: "bad" },
    html("p", {}, what, " ", code && html("small", {}, code)),
    step && html("p", { class: "step" }, html("b", {}, "Next: "),
      ...parts.map((part, at) => at % 2 ? html("code", {}, part) : part)));
}

/** @param {Summary} summary */
export function showSummary(summary) {
  const { level, headline, detail, risks, problems } = summary;
  byId("verdict").className = `card ${level}`;
  put("headline", headline);
  put("detail", detail);
  document.title = `${byId("headline").textContent} · lifeboat`;
  put("subject", summary.subject);
  put("progress", summary.progress);
  put("tiles", ...summary.tiles);
  put("race", ...summary.race);

  put("risks-title", "VMs at risk", risks.length > 0 && ` (${count(risks.length)})`);
  const items = risks.slice(0, RISKS_SHOWN).map(({ name, why }) =>
    html("li", { class: "bad" }, html("b", {}, name), " ", why));
  put("risks", items.length ? html("ul", {}, ...items) : note("None known."),
    risks.length > RISKS_SHOWN && html("button", { value: "risk" }, `Show all ${count(risks.length)}`));

  put("problems-title", "Problems", problems.length > 0 && ` (${count(problems.length)})`);
  put("problems",
    problems.length ? html("ul", {}, ...problems.slice(0, PROBLEMS_SHOWN).map(problemItem)) : note("None reported."),
    problems.length > PROBLEMS_SHOWN && note("lifeboat status and lifeboat doctor list the others."));
}

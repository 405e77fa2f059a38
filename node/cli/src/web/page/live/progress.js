// The progress of the active tasks, and what they are doing with each VM.

import { isMigrating, race, showCharts } from "../charts.js";
import { badge, bar, byId, html, put } from "../dom.js";
import { count, optional, parseProblem, size } from "../format.js";

/** @param {Task} task */
export const isActive = task => task.state === "active" || task.state === "stalled";

/** @param {Task} task */
export const counter = task => `${count(task.vms_done)} of ${optional(task.vms_total, count)}`;

/** The evacuations and restores that the description calls active, the most urgent first. @param {View} view */
function activeMigrations({ migrations, present }) {
  const reports = [migrations?.report ?? [], migrations?.other_reports ?? []].flat();
  const all = present.tasks.flatMap(({ id, forecast }) => {
    const report = reports.find(one => one.evacuation.id === id);
    return report && forecast ? [{ forecast, report }] : [];
  });
  return all.sort((one, other) => Number(other.forecast.level === "bad") - Number(one.forecast.level === "bad"));
}

/** @param {Task} task @param {{forecast: Forecast, report: EvacuationReport} | undefined} migration */
function progressCard(task, migration) {
  const { forecast, report } = migration ?? {};
  return html("section", { class: "card progress", "data-task": task.id },
    html("div", { class: "heading" },
      html("h2", {}, task.title), task.state === "stalled" && badge("warning", "stalled"),
      html("span", { class: "counter" }, html("b", {}, counter(task)), task.vms_total === 1 ? " VM" : " VMs")),
    bar([task.vms_total ? task.vms_done / task.vms_total : 0, "busy"]),
    forecast && report && html("div", { class: "figures" },
      html("p", { class: "forecast" }, badge(forecast.level, forecast.headline), " ", forecast.detail,
        html("span", { class: "note" }, ` ${size(report.evacuation.bytes_left)} to send.`)),
      html("dl", { class: "race" }, ...race({ ...forecast, time_left_ms: task.time_left_ms }, report.evacuation, "–"))));
}

/** @param {View} view */
export function showProgress(view) {
  const migrations = activeMigrations(view);
  put("work", ...view.present.tasks.filter(isActive).map(task =>
    progressCard(task, migrations.find(one => one.report.evacuation.id === task.id))));
  byId("charts").hidden = !migrations.length;
  if (migrations.length) showCharts(view.migrations?.link_history ?? [], migrations[0].report);
}

/** @param {View} view @returns {Map<string, Activity>} By VM. */
export function activities(view) {
  /** @type {Map<string, Activity>} */
  const all = new Map();
  const arriving = view.migrations?.vms.filter(vm => vm.state === "arriving") ?? [];
  const targets = new Map(arriving.map(vm => [vm.id, ` to ${vm.host}`]));
  for (const { forecast, report } of activeMigrations(view)) {
    for (const vm of report.waiting.filter(one => one.heard)) {
      const text = `${vm.state}${targets.get(vm.id) ?? ""}, ${size(vm.remaining_bytes)} to send`;
      all.set(vm.id, isMigrating(vm) ? { text, look: "busy", part: 1 - vm.remaining_bytes / vm.memory_bytes }
        : { text: vm.reasons.join("; ") || vm.state, look: "neutral" });
    }
    for (const { id, why } of forecast.at_risk) {
      const { what, step } = parseProblem(why);
      all.set(id, { ...all.get(id), text: step ? `${what}; ${step}` : what, look: "bad" });
    }
  }
  const active = new Set(view.present.tasks.filter(isActive).map(task => task.id));
  for (const { kind, progress } of view.operations.filter(one => active.has(one.id))) {
    for (const { id, text } of progress.filter(vm => !vm.finished)) {
      all.set(id, { text: kind === "test" ? `test: ${text}` : text, look: "busy" });
    }
  }
  return all;
}

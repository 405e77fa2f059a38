// The headline, the problems, the log of tasks and the hosts.

import { hostState, isHeard, showLinks, sortedHosts } from "../cluster.js";
import { badge, byId, html, note, put, table } from "../dom.js";
import { count, duration, optional } from "../format.js";
import { problemText, sentence } from "./commands.js";
import { counter } from "./progress.js";

const NAMES_SHOWN = 8;
const ENTRIES_SHOWN = 100;
const TASK_LOOKS = new Map([["active", "busy"], ["stalled", "warning"], ["done", "good"], ["restored", "good"], ["failed", "bad"]]);

/** @param {Present} present @param {boolean} stale */
export function showHeadline({ level, headline, summary }, stale) {
  byId("verdict").className = `card ${stale ? "neutral" : level}`;
  put("headline", stale ? "No current data" : headline);
  put("detail", stale && `Last known: ${headline}. `, ...sentence(summary));
  document.title = `${byId("headline").textContent} · lifeboat`;
}

/** @param {string[]} names */
function someNames(names) {
  const more = names.length > NAMES_SHOWN ? ` and ${count(names.length - NAMES_SHOWN)} more` : "";
  return `${names.length === 1 ? "VM" : "VMs"}: ${names.slice(0, NAMES_SHOWN).join(", ")}${more}`;
}

/** @param {Present} present */
export function showProblems({ causes }) {
  byId("problems-card").hidden = !causes.length;
  put("problems-title", causes.length === 1 ? "1 problem" : `${count(causes.length)} problems`);
  put("problems", ...causes.slice(0, ENTRIES_SHOWN).map(({ level, problem, vms }) =>
    html("div", { class: `problem ${level}` }, problemText(problem), vms.length > 0 && note(someNames(vms)))),
  causes.length > ENTRIES_SHOWN && note("lifeboat status lists the others."));
}

/** @param {Task[]} tasks */
export function showTasks(tasks) {
  put("tasks", !tasks.length ? note("No evacuation, recovery or test is known.") : table(
    [["Task", "task"], ["State"], ["VMs", "number"], ["Started", "number"]],
    tasks.slice(0, ENTRIES_SHOWN).map(task => [
      html("div", {}, task.title, " ", html("small", { class: "code" }, task.id),
        task.failure && html("div", { class: "note" }, problemText(task.failure))),
      badge(TASK_LOOKS.get(task.state) ?? "neutral", task.state),
      task.vms_total === null ? count(task.vms_done) : counter(task), `${duration(Math.max(task.age_ms, 1000))} ago`,
    ])), tasks.length > ENTRIES_SHOWN && note("lifeboat status --all lists the earlier ones."));
}

/** @param {Status} status @param {PresentVm[]} vms */
export function showHosts({ hosts, links, power }, vms) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { host } of vms) counts.set(host, (counts.get(host) ?? 0) + 1);
  put("hosts", table([["Host", "host"], ["Site", "host"], ["State", "badges"], ["VMs", "number"], ["Battery", "number"]],
    sortedHosts(hosts).map(host => {
      const [heard, supply] = [isHeard(host), power?.[host.name]];
      const isListed = heard && host.vms_told && host.hypervisor_up;
      return [
        host.name, host.site,
        html("span", {}, badge(...hostState(host)), " ", heard && !host.takes_arrivals && badge("warning", "drained"), " ",
          heard && supply?.on_battery && badge("bad", "on battery")),
        optional(counts.get(host.name) ?? (isListed ? 0 : null), count),
        optional(heard ? host.runtime_left_ms ?? supply?.battery_ms : null, duration),
      ];
    })));
  showLinks(links);
}

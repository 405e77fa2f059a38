// The summary while no evacuation is in force: what `lifeboat doctor` found.

import { isHeard } from "./cluster.js";
import { count, duration, optional, parseProblem } from "./format.js";
import { tile } from "./summary.js";

const NAMES_SHOWN = 5;

/** One problem per distinct finding, with the hosts and VMs that have it. @param {Checked[]} checked */
function groupFindings(checked) {
  /** @type {Map<string, {finding: Finding, names: string[]}>} */
  const groups = new Map();
  for (const { name, findings } of checked) {
    for (const finding of findings) {
      const key = JSON.stringify(finding);
      const group = groups.get(key) ?? { finding, names: [] };
      group.names.push(name);
      groups.set(key, group);
    }
  }
  return [...groups.values()].map(({ finding, names }) => {
    const more = names.length > NAMES_SHOWN ? ` and ${count(names.length - NAMES_SHOWN)} more` : "";
    const what = `${names.slice(0, NAMES_SHOWN).join(", ")}${more}: ${finding.problem}`;
    return { what, step: finding.fix, code: finding.code, warning: !finding.blocks };
  }).sort((one, other) => Number(one.warning) - Number(other.warning));
}

/** @param {Checked} checked */
export const findingsText = ({ findings }) => findings.map(finding => finding.problem).join("; ");

/** @param {State} state @param {Readiness} readiness @returns {[Level, string, string]} */
function readinessVerdict({ problems, status, vms }, { diagnosis, error }) {
  if (error) return ["warning", "Readiness unknown", "The checks failed, and will be repeated."];
  if (!diagnosis) return ["neutral", "Checking readiness…", "This can take a minute."];
  if (!diagnosis.ready) return ["bad", "Not ready", "An evacuation could leave VMs behind. Apply the fixes below."];
  if (problems.length) return ["warning", "Needs attention", "The last check passed, but there are problems now."];
  const local = new Set(status.hosts.filter(host => host.site === status.site).map(host => host.name));
  const checked = new Set(diagnosis.vms.map(vm => vm.id));
  const others = vms.filter(vm => local.has(vm.host) && !checked.has(vm.id)).length;
  if (others) return ["neutral", "Checked VMs are ready", `VMs that the last check did not cover: ${count(others)}.`];
  if (!checked.size) return ["neutral", "No VMs to evacuate", `The hosts are ready. Site ${status.site} has no VMs.`];
  return ["good", "Ready to evacuate", `Every VM of site ${status.site} passed the checks and has a destination.`];
}

/** @param {State} state @param {Readiness} readiness @returns {Summary} */
export function readinessSummary(state, readiness) {
  const { diagnosis, error, age_ms: age } = readiness;
  const [level, headline, detail] = readinessVerdict(state, readiness);
  /** @param {string} label @param {Checked[] | undefined} all */
  const share = (label, all) => {
    if (!all) return tile(label, "–", "");
    const ready = all.filter(one => one.ready).length;
    return tile(label, count(ready), `of ${count(all.length)}`, ready < all.length ? "bad" : "");
  };
  const { hosts, site, power } = state.status;
  const [weakest] = hosts.filter(isHeard)
    .map(({ name, runtime_left_ms: left }) => ({ name, runtime_left_ms: left ?? power?.[name]?.battery_ms ?? null }))
    .filter(host => host.runtime_left_ms !== null)
    .sort((one, other) => Number(one.runtime_left_ms) - Number(other.runtime_left_ms));
  return {
    level, headline, detail,
    subject: `Site ${site} · no evacuation is active`,
    tiles: [
      share("VMs ready", diagnosis?.vms),
      share("Hosts ready", diagnosis?.hosts),
      tile("Shortest battery", optional(weakest?.runtime_left_ms, duration, "unknown"), weakest?.name ?? ""),
      tile("Last check", optional(age, ms => ms < 60_000 ? "just now" : `${Math.floor(ms / 60_000)}m ago`),
        "as by lifeboat doctor"),
    ],
    race: [],
    risksTitle: "VMs not ready",
    risks: (diagnosis?.vms ?? []).filter(vm => !vm.ready).map(vm => ({ name: vm.name, why: findingsText(vm) })),
    noRisks: diagnosis ? "None known." : "Not checked yet.",
    problems: [
      ...[...state.problems, ...(error ? [error] : [])].map(parseProblem),
      ...groupFindings(diagnosis ? [...diagnosis.hosts, ...diagnosis.vms] : []),
    ],
  };
}

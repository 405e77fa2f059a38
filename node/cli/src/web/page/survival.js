// Whether each VM would survive a power failure and the loss of its site.

import { badge, byId, note, put, table } from "./dom.js";
import { count, duration, optional, parseProblem } from "./format.js";

const SURVIVAL_ROWS = 200;

/** @type {Record<SurvivalLevel, Level>} */
const SURVIVAL_LOOKS = { good: "good", accepted: "neutral", warning: "warning", unknown: "warning", bad: "bad" };
const SURVIVAL_ORDER = Object.keys(SURVIVAL_LOOKS);

/** @param {VmSurvival} vm */
const worseFate = ({ power_failure: power, site_loss: loss }) =>
  SURVIVAL_ORDER.indexOf(power.level) > SURVIVAL_ORDER.indexOf(loss.level) ? power : loss;

/** @param {Survival | null | undefined} survival @returns {Level} */
export function survivalLevel(survival) {
  const [worst] = survival?.vms ?? [];
  return worst ? SURVIVAL_LOOKS[worseFate(worst).level] : "neutral";
}

/** @param {number} seconds */
const dataLost = seconds => seconds ? duration(seconds * 1000) : "none";

/**
 * The verdict for all sites overrides one that is better, so that both sites show the same.
 * @param {State} state @param {Summary} summary @returns {Summary}
 */
export function withSurvival({ survival }, summary) {
  const [worst] = survival?.vms ?? [];
  if (!survival && summary.level === "good") return { ...summary, level: "neutral", headline: "Checking survival…" };
  if (!survival || !worst) return summary;
  const { level } = worseFate(worst);
  /** @param {SurvivalLevel} wanted */
  const share = wanted => `${count(survival.vms.filter(vm => worseFate(vm).level === wanted).length)} of ${count(survival.vms.length)}`;
  /** @type {Record<SurvivalLevel, [string, string]>} */
  const texts = {
    good: ["Would survive", "Every VM would survive a power failure and the loss of its site."],
    accepted: ["Prepared as chosen", `VMs that are left unprotected on purpose: ${share(level)}.`],
    warning: ["Needs attention", `VMs that are not fully prepared: ${share(level)}.`],
    unknown: ["Survival unknown", `VMs without a verdict: ${share(level)}.`],
    bad: ["Would not survive", `VMs that would be lost, or are down: ${share(level)}.`],
  };
  const risks = survival.vms.filter(vm => !["good", "accepted"].includes(worseFate(vm).level))
    .map(vm => ({ name: vm.name, why: parseProblem(worseFate(vm).problem ?? "").what }));
  const ranks = ["good", "neutral", "warning", "bad"];
  const isWorse = summary.level !== "neutral" && ranks.indexOf(summary.level) > ranks.indexOf(SURVIVAL_LOOKS[level]);
  const [headline, detail] = texts[level];
  return { ...summary, risks, risksTitle: "VMs at risk", ...(isWorse ? {} : { level: SURVIVAL_LOOKS[level], headline, detail }) };
}

/** @param {Fate} fate */
function fateBadge({ level, outcome, to }) {
  const words = { migrates: `migrates to ${to}`, restarts: `restarts on ${to}`, recovers: `recovers on ${to}`, lost: "lost", unknown: "not known" };
  return badge(SURVIVAL_LOOKS[level], `${level}: ${words[outcome]}`);
}

/** @param {Survival | null | undefined} survival */
export function showSurvival(survival) {
  byId("survival").hidden = !survival?.vms.length;
  if (!survival) return;
  /** @param {SiteSurvival} one @param {string} disaster @param {SiteFate} fate */
  const siteRow = (one, disaster, fate) => [
    one.site, disaster, badge(SURVIVAL_LOOKS[fate.level], fate.level), `${count(fate.surviving_vms)} of ${count(one.vms)}`,
    optional(fate.data_loss_s, dataLost), optional(fate.time_to_service_ms, duration),
  ];
  put("survival-sites", table(
    [["Site", "name"], ["If now"], ["Verdict"], ["VMs that survive", "number"], ["Data lost", "number"], ["Time to service", "number"]],
    survival.sites.flatMap(one => [siteRow(one, "power fails", one.power_failure), siteRow(one, "site is lost", one.site_loss)])));
  put("survival-vms", table([
    ["VM", "name"], ["Host"], ["If power fails"], ["If site is lost"], ["Data lost", "number"], ["Time to service", "number"],
    ["Last test"], ["Next step", "text"],
  ], survival.vms.slice(0, SURVIVAL_ROWS).map(vm => [
    vm.name, vm.host, fateBadge(vm.power_failure), fateBadge(vm.site_loss), optional(vm.site_loss.data_loss_s, dataLost),
    optional(vm.site_loss.time_to_service_ms, duration),
    vm.last_test ? `${vm.last_test.outcome} ${duration(vm.last_test.age_s * 1000)} ago` : "–",
    parseProblem(worseFate(vm).problem ?? "").step,
  ])), survival.vms.length > SURVIVAL_ROWS && note("The worst are shown. lifeboat doctor lists all."));
}

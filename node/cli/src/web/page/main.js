// Shows the embedded state of a report, or polls state.json and says when its data is stale.

import { showCharts } from "./charts.js";
import { showCluster } from "./cluster.js";
import { byId, html, onButton, put, toggle } from "./dom.js";
import { duration } from "./format.js";
import { readinessSummary } from "./readiness.js";
import { showRecoveries } from "./recoveries.js";
import { showStandby } from "./standby.js";
import { evacuationSummary, route, showSummary, withOutage } from "./summary.js";
import { showSurvival, survivalLevel, withSurvival } from "./survival.js";
import { evacuationRows, readinessRows, showVms } from "./vms.js";

const POLL_MS = 1000;
const STALE_MS = 8000;
const TIMEOUT_MS = 30_000;
const READINESS = "readiness";

/** @type {State | null} */
const embedded = JSON.parse(byId("state").textContent ?? "null");
let latest = embedded;
let receivedAt = Date.now();
/** Why the last request failed. */
let failure = "";
/** The tab that the user chose. */
let chosenTab = "";
/** The evacuation that the page last showed while it was active. */
let followed = "";

const isStale = () => !embedded && (failure !== "" || Date.now() - receivedAt > STALE_MS);

/** @param {boolean} stale */
function showFreshness(stale) {
  const age = duration(Math.floor((Date.now() - receivedAt) / 1000) * 1000);
  document.body.classList.toggle("stale", stale);
  byId("stale").hidden = !stale;
  put("stale-age", latest ? `This data is ${age} old.` : "No data.");
  put("stale-why", failure ? `Cause: ${failure}` : "Waiting for an answer from lifeboat web.");
  byId("freshness").className = embedded || !latest ? "neutral" : stale ? "bad" : "good";
  put("freshness", embedded ? `Report of ${embedded.time.slice(0, 19).replace("T", " ")} UTC`
    : !latest ? "Connecting" : stale ? "Stale" : "Live");
}

/** @param {State} state @param {boolean} stale */
function showState(state, stale) {
  const { status, vms, outlooks, readiness } = state;
  const reports = new Map([state.report ?? [], state.other_reports].flat().map(one => [one.evacuation.id, one]));
  const [first] = outlooks;
  const isActive = first && reports.get(first.evacuation)?.evacuation.state === "active";
  if (isActive) followed = first.evacuation;
  // A drill that went well gives way to the verdict. Whoever has followed it sees its result, unless VMs would be lost.
  const givesWay = state.survival && first?.partial && !isActive && first.level === "good"
    && (followed !== first.evacuation || survivalLevel(state.survival) === "bad");
  const usual = first && ((first.current && !givesWay) || !readiness) ? first.evacuation : READINESS;
  const tab = reports.has(chosenTab) || (chosenTab === READINESS && readiness) ? chosenTab : usual;
  const tabs = outlooks.map(({ evacuation: id, level }) => {
    const { evacuation } = /** @type {EvacuationReport} */ (reports.get(id));
    return toggle(id, id === tab, html("i", { class: `dot ${level}` }), `${route(evacuation)}, ${evacuation.state}`);
  });
  if (readiness) tabs.push(toggle(READINESS, tab === READINESS, "Readiness"));
  put("tabs", ...(tabs.length > 1 ? tabs : []));
  put("where", `seen from ${status.node} (site ${status.site})`);

  const [outlook, report] = [outlooks.find(one => one.evacuation === tab), reports.get(tab)];
  byId("main").hidden = false;
  byId("charts").hidden = !report;
  if (outlook && report) {
    const inForce = ["active", "done"].includes(report.evacuation.state) && !outlook.partial;
    showSummary(withOutage(state, evacuationSummary(state, outlook, report), inForce), stale);
    showCharts(state, report);
    showVms(evacuationRows(vms, outlook, report));
  } else if (readiness) {
    showSummary(withOutage(state, withSurvival(state, readinessSummary(state, readiness)), false), stale);
    showVms(readinessRows(vms, readiness.diagnosis));
  }
  showSurvival(state.survival);
  showRecoveries(status);
  showStandby(state.standby);
  showCluster(status);
}

function show() {
  const stale = isStale();
  showFreshness(stale);
  if (latest) showState(latest, stale);
}

async function poll() {
  const began = Date.now();
  try {
    const answer = await fetch("state.json", { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (answer.ok) {
      latest = await answer.json();
      [receivedAt, failure] = [Date.now(), ""];
    } else {
      failure = await answer.text() || `HTTP status ${answer.status}`;
    }
  } catch {
    failure = "lifeboat web does not answer. Start it again, or run lifeboat status on any host.";
  }
  try {
    show();
  } catch (error) {
    failure = `This page cannot show the answer (${error}). Reload it.`;
    showFreshness(true);
    throw error;
  } finally {
    // A large cluster is polled less often, so that the page stays responsive.
    setTimeout(poll, Math.min(Math.max(POLL_MS, Date.now() - began), STALE_MS / 3));
  }
}

onButton("tabs", tab => {
  chosenTab = tab;
  show();
});
addEventListener("resize", show);
show();
if (!embedded) {
  poll();
  // A request that hangs must not leave an old verdict standing.
  setInterval(() => {
    if (document.body.classList.contains("stale")) showFreshness(true);
    else if (isStale()) show();
  }, POLL_MS);
}

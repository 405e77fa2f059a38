// Polls the daemon's description of the present, and says when it is stale. No script of this page judges anything.

import { byId, put } from "../dom.js";
import { duration } from "../format.js";
import { getJson, showDetails } from "./details.js";
import { showHeadline, showHosts, showProblems, showTasks } from "./overview.js";
import { activities, showProgress } from "./progress.js";
import { showVms } from "./table.js";

const POLL_MS = 1000;
const STALE_MS = 8000;

/** @type {View | null} */
let latest = null;
let receivedAt = Date.now();
/** Why the last request failed. */
let failure = "";

const isStale = () => failure !== "" || Date.now() - receivedAt > STALE_MS;

/** @param {boolean} stale */
function showFreshness(stale) {
  const age = `This data is ${duration(Math.floor((Date.now() - receivedAt) / 1000) * 1000)} old.`;
  document.body.classList.toggle("stale", stale);
  byId("stale").hidden = byId("vm-stale").hidden = !stale;
  put("stale-age", latest ? age : "No data.");
  put("stale-why", failure ? `Cause: ${failure.replaceAll("`", "")}` : "Waiting for an answer from lifeboat web.");
  put("vm-stale", stale && age);
  byId("freshness").className = !latest ? "neutral" : stale ? "bad" : "good";
  put("freshness", !latest ? "Connecting" : stale ? "Stale" : "Live");
}

function show() {
  const stale = isStale();
  showFreshness(stale);
  if (!latest) return;
  const { present, status } = latest;
  byId("main").hidden = false;
  put("where", `seen from ${status.node} (site ${status.site})`);
  showHeadline(present, stale);
  showProblems(present);
  showProgress(latest);
  showVms(present.vms, activities(latest));
  showTasks(present.tasks);
  showHosts(status, present.vms);
  showDetails(present.vms);
}

async function poll() {
  const began = Date.now();
  try {
    latest = await getJson("state.json?view=present");
    [receivedAt, failure] = [Date.now(), ""];
  } catch (error) {
    failure = /** @type {Error} */ (error).message;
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

addEventListener("resize", show);
show();
poll();
// A request that hangs must not leave an old verdict standing.
setInterval(() => {
  if (document.body.classList.contains("stale")) showFreshness(true);
  else if (isStale()) show();
}, POLL_MS);

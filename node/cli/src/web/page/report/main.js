// Shows the state that is embedded in the report of one evacuation.

import { showCharts } from "../charts.js";
import { byId, put } from "../dom.js";
import { evacuationSummary, showSummary, withOutage } from "./summary.js";
import { showCluster, showRecoveries } from "./tables.js";
import { evacuationRows, vmList } from "./vms.js";

/** @type {Snapshot & {report: EvacuationReport}} */
const embedded = JSON.parse(byId("state").textContent ?? "null");

function showReport() {
  const { status, vms, report, outlooks: [outlook], time } = embedded;
  byId("freshness").className = "neutral";
  put("freshness", `Report of ${time.slice(0, 19).replace("T", " ")} UTC`);
  put("where", `seen from ${status.node} (site ${status.site})`);
  byId("main").hidden = false;
  const inForce = ["active", "done"].includes(report.evacuation.state) && !outlook.partial;
  showSummary(withOutage(embedded, evacuationSummary(embedded, outlook, report), inForce));
  showCharts([], report);
  vmList.show(evacuationRows(vms, outlook, report));
  showRecoveries(status);
  showCluster(status);
}

addEventListener("resize", showReport);
showReport();

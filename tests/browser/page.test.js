import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ID, evacuating, outage, peacetime, task, withDetails } from "./clusters.js";
import { dashboard, lifeboat, mockDaemon, open, until, urlOf } from "./harness.js";

const row = name => `#vms tr:has(td:first-child :text-is("${name}"))`;

/** Writes the HTML report, stops the daemon, and opens the file. */
async function report(t, cluster) {
  const daemon = await mockDaemon(t, cluster);
  const file = `${daemon.directory}/report.html`;
  const run = lifeboat(t, "report", "--html", file, "--socket", daemon.socket);
  assert.equal(await run.exited, 0, run.output);
  daemon.stop();
  return open(t, `file://${file}`);
}

/** Checks the page at the width of a phone, in the dark scheme. */
async function checkNarrow({ page, check }, screenshot, width = 390) {
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width, height: 844 });
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await check(screenshot);
}

const getJson = async url => (await fetch(url)).json();

describe("the dashboard", { concurrency: 3 }, () => {
  test("demo --web shows a real evacuation, and keeps the result up until Ctrl-C", async t => {
    const demo = lifeboat(t, "demo", "--web", "127.0.0.1:0", "--hosts", "1", "--vms", "1", "--kill", "none", "--wan", "100Mbit/s");
    const { shows, check } = await open(t, await urlOf(demo));
    await until(() => demo.output, /until Ctrl-C/);
    await shows("#headline", "VMs are away from home");
    await shows(row("web-1"), /^web-1 b1 running no, left a1 /);
    await shows("#tasks tbody", /^Evacuation from a to b \w+ done 1 of 1 /);
    await check("demo");
    demo.child.kill("SIGINT");
    assert.equal(await demo.exited, 0, demo.output);
  });

  test("it renders the description, with a dash for what is unknown, and judges nothing", async t => {
    const cluster = peacetime({ vms: 4 });
    const { present } = cluster;
    const nothing = { data_age_s: null, target_s: null, keep: null, points: null, last_test: null, replica_host: null };
    Object.assign(present.vms[1], nothing, { protection: "unknown", level: "neutral", state: "shut_off" });
    Object.assign(present.vms[2], nothing, { protection: "none", level: "warning", next_step: { action: "protect it", detail: "no replica" } });
    Object.assign(present.vms[3], { last_test: null, keep: {}, home: "b1" });
    const { page, daemon, shows, count, check } = await dashboard(t, cluster);
    await shows("#verdict.good", `Prepared ${present.summary}`);
    await shows("#vms tbody", [
      "vm-3 a3 running yes no replica – – protect it", "vm-2 a2 shut off yes – – – –",
      "vm-1 a1 running yes 42s of 11m 24 hourly, 7 daily passed 2h ago –", "vm-4 a1 running no, left b1 42s of 11m latest not since it left –",
    ].join(" "));
    await shows("#hosts tbody", "a1 a alive 2 20m a2 a alive 1 21m a3 a alive 1 22m b1 b alive 0 –");
    assert.equal(await count("#problems-card:visible, #work:visible, #charts:visible, #links:visible"), 0);
    await page.click("#network summary");
    await shows("#links tbody", /^a>b 1 Gbit\/s/);
    await check("peacetime");

    present.vms[0].failover = "armed";
    Object.assign(cluster.status.hosts[3], { state: "dead" });
    cluster.status.power = { a1: { on_battery: true, ups_unavailable: false, battery_ms: null } };
    await shows("#hosts tbody", /^b1 b unreachable – – a1 a alive on battery 2 20m/);
    await shows(`${row("vm-1")} .failover`, "armed");
    await shows("#verdict.good #headline", "Prepared");
    Object.assign(present, { situation: "checking", level: "neutral", headline: "Checking" });
    await shows("#verdict.neutral #headline", "Checking");
    await checkNarrow({ page, check }, "peacetime-narrow");
    assert.deepEqual(new Set(daemon.ops), new Set(["status", "present", "operations", "replicas"]));
  });

  test("an outage is one problem, finished work is only in the log, and a recovery has a bar", async t => {
    const view = await dashboard(t, outage());
    const { page, daemon, shows, count, check } = view;
    await shows("#verdict.bad #headline", "Site a is unreachable");
    await shows("#problems", /^Site a .* 16s\. If it is powered off, run lifeboat recover --from a Copy host-unreachable VMs: vm-1, .* vm-8 and 4 more$/);
    await shows(row("vm-1"), "vm-1 a1 unreachable yes 42s of 11m 3 points passed 2h ago recover it");
    await shows("#tasks tbody", `Evacuation from a to b ${ID} done 12 of 12 4m 10s ago`);
    assert.equal(await count("#work:visible, #charts:visible"), 0);
    await check("outage");

    const { present } = daemon.cluster;
    const running = task({ id: "op-1", kind: "recovery", title: "Recovery", state: "active", age_ms: 9000, vms_done: 3 });
    const { id, name } = Object.assign(present.vms[3], { state: "recovering" });
    daemon.cluster.operations = [{
      id: "op-1", host: "b1", kind: "recover", command: "recover", state: "active", age_ms: 9000, vms_total: 12, vms_finished: 3,
      needs_key: false, progress: [{ id, name, finished: false, text: "booted on b1, and awaiting its check" }],
    }];
    present.tasks.unshift(running);
    await shows("#work", "Recovery 3 of 12 VMs");
    await shows("#vms tbody tr:first-child", /^vm-4 a1 recovering .* booted on b1, and awaiting its check$/);
    assert.match(await page.getAttribute("#work .bar i", "style"), /width:25/);
    await check("recovering");
    await checkNarrow(view, "recovering-narrow");
    assert.ok(await page.locator(`${row("vm-1")} .next`).isVisible());

    Object.assign(running, { kind: "test", title: "Test recovery", vms_total: null });
    daemon.cluster.operations[0].kind = "test";
    await shows("#work", "Test recovery 3 of – VMs");
    await shows(`${row("vm-4")} .next`, /^test: booted/);
    Object.assign(running, { state: "failed", vms_total: 12, failure: "1 VM did not pass; see `lifeboat report op-1` [test-failed]" });
    await shows("#tasks tbody tr:first-child", /^Test recovery op-1 1 VM did not pass; .* failed 3 of 12 9s ago$/);
    assert.equal(await count("#work:visible"), 0);
    await check("failed-narrow");
  });

  test("a VM opens with the keyboard to its points, its data age, its last test and its commands", async t => {
    const view = await dashboard(t, withDetails(peacetime()));
    const { page, daemon, shows, count, check } = view;
    await page.locator(`${row("vm-1")} button`).press("Enter");
    await shows("#vm-points li:first-child", /^1m( \d+s)? ago on b1, 16 MiB, quiesced lifeboat recover vm-1 --test --at 2\S+Z Copy$/);
    assert.deepEqual([await count("#vm-line circle"), await count("#vm-points li")], [6, 6]);
    await shows("#vm-ages .legend", /^data age, at worst 42s above its target target, 11m/);
    await shows("#vm-test", "passed 2h ago. Its copy was ready after 7s.");
    await shows("#vm-screen", "Booting login: From test op-5c1e09b7, which began 2h 1m ago.");
    await until(() => page.evaluate(() => document.querySelector("#vm-screen img").naturalWidth), 1);
    await page.click("#vm-actions [value=recover]");
    await shows("#vm-points li:first-child code", /^lifeboat recover vm-1 --replace --at /);
    await check("vm");

    // The second time, it lacks the interface that a page on plain http lacks.
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await page.evaluate(() => { window.clipboard = navigator.clipboard; });
    for (const list of ["#vm-commands", "#vm-points li:first-child"]) {
      await page.click(`${list} .copy`);
      await until(() => page.evaluate(() => window.clipboard.readText()), await page.textContent(`${list} code`));
      await page.evaluate(() => Object.defineProperty(navigator, "clipboard", { value: undefined, configurable: true }));
    }
    await checkNarrow(view, "vm-narrow");

    daemon.cluster.present.vms[0].state = "unreachable";
    await shows("#vm-points li:first-child code", /^lifeboat recover vm-1 --from a1 --at /);
    await page.keyboard.press("Escape");
    await until(() => page.evaluate(() => document.activeElement.textContent), "vm-1");
    daemon.cluster.present.vms[2].level = "bad";
    await shows("#vms tbody tr:first-child", /^vm-3 /);
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "vm-1");

    daemon.cluster.points = new Error("b1 cannot list its points");
    daemon.cluster.last_screen.png = btoa("<svg xmlns='http://www.w3.org/2000/svg'/>");
    await page.click(`${row("vm-2")} .host`);
    await shows("#vm-points", /^b1 cannot list its points/);
    await shows("#vm-screen", /There is no screenshot\.$/);
    assert.equal(await count("img, #vm-line circle"), 0);
  });

  test("the chart of a day leaves gaps empty, and marks what is above the target", async t => {
    const { page, shows, check } = await dashboard(t, withDetails(peacetime()));
    const minutes = Array.from({ length: 1440 }, (_, at) => 1439 - at).filter(ago => ago < 600 || ago >= 720);
    const ages = minutes.map(ago => ({ ago_s: ago * 60, data_age_s: ago >= 200 && ago < 230 ? 700 + (229 - ago) * 60 : 300 - ago % 5 * 60, target_s: 660 }));
    await page.route("**/history.json", route => route.fulfill({ json: { points: [], unreachable: [], error: null, data_ages: ages } }));
    await page.click(`${row("vm-1")} button`);
    await shows("#vm-ages .legend", /at worst 40m 40s/);
    const parts = async look => (await page.getAttribute(`#vm-ages path.${look}`, "d")).split("M").length - 1;
    assert.deepEqual([await parts("c0"), await parts("warning"), await parts("target")], [1290, 30, 2]);
    await check("day");
  });

  test("the data age is recorded without a browser, and many clients cost the daemon no more than one", async t => {
    const cluster = withDetails(peacetime());
    const [{ id, name }] = cluster.vms;
    const replica = { id, name, host: "a1", replica_host: "b1", every_s: 300, state: "idle", age_s: 3600, overdue: true, quiesced: true, requested: false };
    const daemon = await mockDaemon(t, { ...cluster, replicas: { replicas: [replica], unreachable: [] } });
    const url = await urlOf(lifeboat(t, "web", "--listen", "127.0.0.1:0", "--socket", daemon.socket));
    await until(() => [...new Set(daemon.ops)].sort(), ["replicas", "status"]);

    const began = Date.now();
    const paths = ["state.json?view=present", `vms/${id}/history.json`, `vms/${id}/screen.json`];
    const [, history] = await Promise.all(Array.from({ length: 150 }, (_, at) => getJson(url + paths[at % 3])));
    assert.deepEqual([history.data_ages[0].data_age_s, history.data_ages[0].target_s], [3600, 660]);
    const asked = op => daemon.ops.filter(one => one === op).length;
    for (const op of ["present", "points", "last_screen"]) assert.ok(asked(op) <= 1 + (Date.now() - began) / 900, `${asked(op)} ${op}`);
    assert.equal((await fetch(`${url}vms/other/history.json`)).status, 404);
    assert.equal((await fetch(`${url}vms/${id}/history.json`, { method: "POST" })).status, 405);

    // Only a program that reads the released keys has the daemon run `doctor`, and only once.
    assert.equal(asked("doctor"), 0);
    await until(async () => (await getJson(`${url}state.json`)).readiness.diagnosis?.ready, true);
    await until(async () => /the recovery point is 1h old.*replica-overdue/.test((await getJson(`${url}state.json`)).problems), true);
    const state = await getJson(`${url}state.json`);
    assert.deepEqual([state.present.headline, state.standby.replicas[0].age_s, asked("doctor")], ["Prepared", 3600, 1]);
    assert.deepEqual(Object.keys(state).sort(), [
      "link_history", "other_reports", "outlooks", "present", "problems", "readiness", "report", "standby", "status", "survival", "time", "vms",
    ]);
  });

  test("a daemon of an earlier release must be restarted, and still has its state.json", async t => {
    const { daemon, url, shows } = await dashboard(t, { ...peacetime(), present: undefined, doctor: new Error("it is busy") });
    await shows("#stale", /^No data\. Cause: .* must be restarted; run systemctl restart lifeboat/);
    await until(async () => /it is busy/.test((await getJson(`${url}state.json`)).readiness.error), true);
    const state = await getJson(`${url}state.json`);
    assert.deepEqual([state.present, state.vms.length], [null, 12]);
    daemon.cluster = peacetime();
    await shows("#headline", "Prepared");
  });

  test("stale data is labelled and gives no verdict", async t => {
    const { page, daemon, web, shows, check } = await dashboard(t, evacuating());
    await shows("#headline", "Evacuating");
    daemon.stop();
    await shows("#stale", /^This data is \S+ old\. .*\[daemon-down\]/);
    await shows("#headline", "No current data");
    await shows("#detail", /^Last known: Evacuating/);
    await check("stale");
    await daemon.start();
    await shows("#headline", "Evacuating");
    assert.ok(await page.locator("#stale").isHidden());

    daemon.hung = true;
    await shows("#headline", "No current data");
    daemon.hung = false;
    await shows("#freshness", "Live");

    web.child.kill();
    await shows("#stale", /lifeboat web does not answer/);
    assert.equal(await page.title(), "No current data · lifeboat");
  });

  test("mid-evacuation it shows progress against deadline and battery", async t => {
    const view = await dashboard(t, evacuating());
    const { page, daemon, shows, count, check } = view;
    await shows("#headline", "Evacuating");
    await shows("#work .heading", "Evacuation from a to b 5 of 12 VMs");
    await shows("#work .forecast", "On track Expected to finish 2m before the deadline. 13 GiB to send.");
    await shows("#work .race", "Time needed 2m 10s Until deadline 4m 10s Battery (a1) 20m");
    await shows(row("vm-6"), /^vm-6 a3 migrating yes .* moving to b1, 1 GiB to send$/);
    await shows(row("vm-1"), /^vm-1 b1 running no, left a1 /);
    await shows("#hosts", /a1 a alive drained 2 20m .* b1 b alive 5 –/);
    await shows("#link-legend", "a1 a2 a3 current capacity");
    assert.deepEqual([await count("#vms tbody tr"), await count("#timeline rect"), await count("#link-chart path")], [12, 6, 3]);
    await check("evacuating");
    daemon.cluster.present.tasks[0].forecast.battery = null;
    await shows("#work .race", /Battery –$/);

    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await checkNarrow(view, "narrow-dark", 360);
    assert.notEqual(await background(), light);

    daemon.cluster = evacuating({ done: 12 });
    await shows("#headline", "VMs are away from home");
    assert.equal(await count("#work:visible, #charts:visible"), 0);
    assert.deepEqual(new Set(daemon.ops), new Set(["status", "vms", "report", "replicas", "present", "operations"]));
  });

  test("VMs at risk come first, also behind a newer drill that went well", async t => {
    const cluster = evacuating();
    const [main] = cluster.reports;
    const [blocked, late] = main.waiting.slice(-2);
    blocked.reasons = ["b1 has 1 GiB free; stop a VM there [no-memory]"];
    main.late = [{ id: late.id, name: late.name, host: late.host, by_ms: 70_000, limit: "power" }];
    Object.assign(main.evacuation, { vms_left: 6, vms_stuck: 1 });
    cluster.status.hosts[2].runtime_left_ms = 60_000;
    const [drill] = evacuating({ vms: 1, done: 1 }).reports;
    Object.assign(drill.evacuation, { id: "68f3a2c100000008", partial: true });
    cluster.reports.push(drill);
    cluster.status.evacuations.push(drill.evacuation);
    cluster.present.tasks[0].forecast = {
      level: "bad", headline: "At risk", detail: "2 VMs may not make it.", battery: { host: "a3", left_ms: 60_000 },
      at_risk: [{ ...blocked, why: blocked.reasons[0] }, { ...late, why: "expected 1m 10s after its host's battery ends" }],
    };
    cluster.present.tasks.unshift(task({ id: drill.evacuation.id, vms_done: 1, vms_total: 1 }));

    const { shows, count, check } = await dashboard(t, cluster);
    await shows("#work .forecast .bad", "At risk");
    await shows("#vms tbody", /^vm-11 .* b1 has 1 GiB free; stop a VM there vm-12 .* expected 1m 10s after its host's battery ends vm-6 /);
    await shows("#work .race > .bad", "Battery (a3) 1m");
    assert.deepEqual([await count("#work .progress"), await count("#vms .next .bad")], [1, 2]);
    await check("at-risk");

    const saved = await report(t, { ...cluster, reports: [main] });
    await saved.shows("#headline", "At risk");
    await saved.shows("#risks", /^vm-11 b1 has 1 GiB free.* vm-12 expected 1m 10s after its host's battery ends$/);
    await saved.shows("#problems", new RegExp(`1 VM blocked vms-blocked Next: see lifeboat report ${ID}`));
    await saved.shows("#tiles", "VMs out 5 of 12 Remaining 7 13 GiB to send At risk 2");
    await saved.shows(row("vm-1"), "vm-1 arrived a1 → b1 90 shop 2 GiB at 20s, took 20s, downtime 80ms, live");
    await saved.page.click("#kinds [value=risk]");
    assert.equal(await saved.count("#vms tbody tr"), 2);
  });

  test("5,000 VMs can be paged, sorted and filtered across refreshes", async t => {
    const { page, daemon, shows, count, check } = await dashboard(t, evacuating({ vms: 5000, hosts: 100, done: 2000 }));
    await shows("#kinds", "All 5,000 Migrating 1 Running 4,999");
    assert.equal(await count("#vms tbody tr"), 50);
    await check("5000");
    await page.click("#pager :text('Next')");
    await shows("#pager", /^51–100 of 5,000/);
    await page.click("#vms button[value=VM]");
    await page.click("#vms button[value=VM]");
    await shows("#vms tbody tr:first-child", /^vm-5000 /);
    await page.fill("#search", "VM-432 a21");
    await shows("#vms tbody", /^vm-4321 a21 running yes 42s .* queued$/);
    daemon.cluster.present.vms[4320].data_age_s = 50;
    await shows("#vms tbody", /^vm-4321 a21 running yes 50s .* queued$/);
    assert.equal(await page.evaluate(() => document.activeElement.id), "search");
    await page.fill("#search", "nothing");
    await shows("#vms", "No VM matches.");
  });

  test("names with markup stay text, live and in the report", async t => {
    const name = "</script><!--<img src=x onerror=alert(1)><script>alert(`2`)</script>\"'&amp;$&";
    const cluster = withDetails(evacuating());
    const [problem, { present }] = [`${name}; fix ${name} [hook-failed]`, cluster];
    cluster.reports[0].waiting[1].reasons = [`${name}; remove it [vm-obstacle]`];
    cluster.status.daemon_problems = [problem];
    Object.assign(cluster.last_screen, { png: `">${name}`, serial: name });
    Object.assign(present, { summary: name, causes: [{ level: "bad", problem, vms: [name] }] });
    Object.assign(present.tasks[0], { title: name, failure: problem });
    Object.assign(present.vms[0], { next_step: { action: name, detail: problem }, commands: [{ label: name, command: name }] });
    present.vms[0].last_test.reason = name;
    const quoted = JSON.stringify(name);
    const hostile = JSON.parse(JSON.stringify(cluster)
      .replace(/"(vm-[167]|a3|shop|a>b)"/g, () => quoted).replaceAll('"a2"', '"__proto__"'));
    const hasName = async ({ page, count }, ids) => {
      for (const id of ids) await until(async () => (await page.textContent(`#${id}`)).includes(name), true);
      assert.deepEqual([await count("img"), await count("script")], [0, 2]);
    };
    const [live, saved] = [await dashboard(t, hostile), await report(t, hostile)];
    const common = ["vms", "problems", "hosts", "links", "timeline", "link-legend"];
    await hasName(live, [...common, "detail", "work", "tasks"]);
    await live.check("hostile");
    await checkNarrow(live, "hostile-narrow");
    await live.page.click(`#vms [value="${cluster.vms[0].id}"]`);
    await hasName(live, ["vm-name", "vm-step", "vm-test", "vm-screen", "vm-commands"]);
    // Another VM has its name.
    await live.shows("#vm-points li:first-child code", new RegExp(`^lifeboat recover ${cluster.vms[0].id} --test`));
    await live.check("hostile-vm");
    await saved.shows("#headline", "At risk");
    await hasName(saved, [...common, "risks"]);
    await saved.check("hostile-report");
  });

  const recovery = ({ id, name }) => ({ id, name, from: "a1", to: "b1", epoch: 2, data_age_ms: 42_000 });

  test("a report with a recovered VM is not green", async t => {
    const cluster = evacuating({ vms: 2, done: 2 });
    const [one] = cluster.reports;
    one.recovered = [recovery(one.arrived.pop())];
    one.evacuation.vms_arrived = 1;
    const { shows, check } = await report(t, cluster);
    await shows("#verdict.warning #headline", "1 of 2 VMs arrived, 1 recovered");
    await shows(row("vm-2"), /recovered a1 → b1 .* from data 42s old/);
    await check("recovered");
  });

  test("the report lists conflicts and recoveries, and an outage overrides its verdict", async t => {
    const cluster = evacuating({ done: 12 });
    const [{ id, name }] = cluster.vms;
    Object.assign(cluster.status, {
      recoveries: [recovery({ id, name })], conflicts: [{ id, name, hosts: ["a1", "b1"] }], stranded_vms: [{ id, name, host: "a1" }],
    });
    const { shows } = await report(t, cluster);
    await shows("#recoveries", /vm-1 conflict a1, b1 .* vm-1 recovered a1 → b1 from data 42s old/);
    await shows("#verdict.bad #headline", "VMs are down");
  });

  test("the report of a drill says that it is partial", async t => {
    const cluster = evacuating({ vms: 1, done: 1 });
    cluster.reports[0].evacuation.partial = true;
    const { shows } = await report(t, cluster);
    await shows("#subject", new RegExp(`^Partial evacuation ${ID} .* ago$`));
  });

  test("the report needs no server and no network", async t => {
    const { page, shows, count, check } = await report(t, evacuating({ done: 12 }));
    await shows("#headline", "12 of 12 VMs arrived");
    await shows("#freshness", /^Report of \d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC$/);
    await shows("#tiles", /Total time 4m deadline 6m Longest downtime 80ms Sent 24 GiB/);
    assert.deepEqual([await count("#timeline rect"), await count("#link-chart path")], [12, 3]);
    await check("report");
    await page.fill("#search", "shop");
    assert.equal(await count("#vms tbody tr"), 2);
  });

  test("the report of an aborted evacuation claims no success", async t => {
    const cluster = evacuating();
    cluster.reports[0].evacuation.state = "aborted";
    const { shows } = await report(t, cluster);
    await shows("#verdict.warning .title", "5 of 12 VMs arrived The evacuation was aborted with 7 VMs not moved.");
  });
});

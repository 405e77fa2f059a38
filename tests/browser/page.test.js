import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ID, evacuating, peacetime, survival } from "./clusters.js";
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

describe("the dashboard", { concurrency: 3 }, () => {
  test("demo --web shows a real evacuation, and keeps the result up until Ctrl-C", async t => {
    const demo = lifeboat(t, "demo", "--web", "127.0.0.1:0", "--hosts", "1", "--vms", "1", "--kill", "none", "--wan", "100Mbit/s");
    const { shows, count, check } = await open(t, await urlOf(demo));
    await until(() => demo.output, /until Ctrl-C/);
    await shows("#headline", /^1 of 1 VM arrived/);
    await shows(row("web-1"), /arrived a1 → b1 60/);
    await shows("#link-note", "a>b");
    assert.equal(await count("#timeline rect"), 1);
    await check("demo");
    demo.child.kill("SIGINT");
    assert.equal(await demo.exited, 0, demo.output);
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

  test("recovered VMs and conflicts are shown without an evacuation", async t => {
    const cluster = peacetime();
    const [{ id, name }] = cluster.vms;
    Object.assign(cluster.status, { recoveries: [recovery({ id, name })], conflicts: [{ id, name, hosts: ["a1", "b1"] }] });
    const { shows, check } = await dashboard(t, cluster);
    await shows("#recoveries", /vm-1 conflict a1, b1 .* vm-1 recovered a1 → b1 from data 42s old/);
    await shows("#headline", "Needs attention");
    await check("conflict");
  });

  test("an outage and stranded VMs are critical without an evacuation", async t => {
    const cluster = peacetime();
    const [{ id, name }] = cluster.vms;
    cluster.status.power = { a1: { on_battery: true, ups_unavailable: false, battery_ms: null } };
    const { shows } = await dashboard(t, cluster);
    await shows("#verdict.bad #headline", "On battery");
    Object.assign(cluster.status, { power: {}, stranded_vms: [{ id, name, host: "a1" }] });
    await shows("#verdict.bad #headline", "VMs are down");
  });

  test("stale data is labelled and gives no verdict", async t => {
    const { page, daemon, web, shows, check } = await dashboard(t, evacuating());
    await shows("#headline", "On track");
    daemon.stop();
    await shows("#stale", /^This data is \S+ old\. .*\[daemon-down\]/);
    await shows("#headline", "No current data");
    await shows("#detail", /^Last known: On track/);
    await check("stale");
    await daemon.start();
    await shows("#headline", "On track");
    assert.ok(await page.locator("#stale").isHidden());

    daemon.hung = true;
    await shows("#headline", "No current data");
    daemon.hung = false;
    await shows("#freshness", "Live");

    web.child.kill();
    await shows("#stale", /lifeboat web does not answer/);
    assert.equal(await page.title(), "No current data · lifeboat");
  });

  test("peacetime shows readiness, checked once and not on every refresh", async t => {
    const { page, daemon, shows, check } = await dashboard(t, peacetime());
    await shows("#headline", "Would survive");
    await shows("#tiles", /VMs ready 12 of 12 Hosts ready 4 of 4 Shortest battery 20m a1/);
    await shows(row("vm-1"), "vm-1 ready a1 90 shop 2 GiB");
    await check("peacetime");
    daemon.cluster.status.hosts[3].state = "dead";
    await shows("#headline", "Needs attention");
    await shows("#problems", "b1 is unreachable host-unreachable Next: run lifeboat doctor there");
    assert.deepEqual(daemon.ops.filter(op => !["status", "vms", "replicas", "owners", "survival"].includes(op)), ["doctor"]);
    assert.ok(await page.locator("#standby").isHidden(), "this daemon rejects `replicas`");
  });

  for (const [node, site] of [["a1", "a"], ["b1", "b"]]) {
    test(`site ${site} shows whether the VMs would survive, and never an unknown verdict in green`, async t => {
      const cluster = peacetime({ vms: 2 });
      Object.assign(cluster.status, { node, site });
      const { shows, check } = await dashboard(t, cluster);
      await shows("#verdict.good #headline", "Would survive");
      await shows("#survival-sites tbody", "a power fails good 2 of 2 none 7s a site is lost good 2 of 2 42s 7s");
      cluster.survival = survival(cluster.vms, { level: "bad", outcome: "lost", to: null, problem: "<b>b1</b> is full; stop a VM [no-memory]" });
      await shows("#verdict.bad #headline", "Would not survive");
      await shows("#risks", "vm-1 <b>b1</b> is full");
      await shows("#survival-vms tbody", /^vm-1 a1 good: migrates to b1 bad: lost .* stop a VM vm-2/);
      await check(`survival-${site}`);
      cluster.survival = null;
      await shows("#verdict.neutral #headline", "Checking survival…");
    });
  }

  test("replicas show their ages as text, overdue ones first, and the time of an evacuation", async t => {
    const name = "<img src=x onerror=alert(1)>";
    const replica = fields => ({
      id: "1", name: "db", host: "a1", replica_host: "b1", every_s: 300, state: "idle", age_s: 42, overdue: false,
      quiesced: true, pending_bytes: 2 ** 20, requested: false, ...fields,
    });
    const late = replica({ id: "2", name, state: "waiting", age_s: 3600, overdue: true, problem: `${name} is full` });
    const { shows, count, check } = await dashboard(t, {
      ...peacetime(),
      replicas: { replicas: [replica({ points: 3, test_age_s: 7200 }), late], unreachable: [] },
      evacuation_times: [{
        site: "a", to: ["b"], duration_ms: 200_000, bytes: 2 ** 30, vms: 12, blocked_vms: 0, capacity_assumed: true,
        unknown_hosts: [],
      }],
    });
    await shows("#replicas tbody", `${name} a1 b1 1h 5m 1 MiB waiting, overdue ${name} is full – never db a1 b1 42s 5m 1 MiB idle 3 passed 2h ago`);
    await shows("#standby-notes", "Evacuating site a would take about 3m 20s now, for 1 GiB. The link's capacity is only assumed.");
    await shows("#headline", "Needs attention");
    await shows("#problems", /the recovery point is 1h old.* replica-overdue/);
    assert.equal(await count("img"), 0);
    await check("replicas");
  });

  test("peacetime names what is not ready, with the fix", async t => {
    const cluster = peacetime();
    const finding = { code: "bridge-missing", blocks: true, problem: "b1: no bridge br7", fix: "create br7" };
    cluster.doctor.ready = false;
    for (const vm of cluster.doctor.vms.slice(0, 2)) Object.assign(vm, { ready: false, findings: [finding] });
    const { shows, check } = await dashboard(t, cluster);
    await shows("#headline", "Not ready");
    await shows("#tiles", /VMs ready 10 of 12/);
    await shows("#problems", "vm-1, vm-2: b1: no bridge br7 bridge-missing Next: create br7");
    await check("not-ready");
  });

  test("a failed check is not readiness", async t => {
    const { shows } = await dashboard(t, { ...peacetime(), doctor: null });
    await shows("#headline", "Readiness unknown");
    await shows("#problems", /no answer to doctor/);
  });

  test("mid-evacuation it shows progress against deadline and battery", async t => {
    const { page, daemon, shows, count, check } = await dashboard(t, evacuating());
    await shows("#headline", "On track");
    await shows("#detail", "Expected to finish 2m before the deadline.");
    await shows("#tiles", "VMs out 5 of 12 Remaining 7 13 GiB to send At risk 0");
    await shows("#race", "Time needed 2m 10s Until deadline 4m 10s Battery (a1) 20m");
    await shows(row("vm-6"), "vm-6 moving a3 → b1 50 – 2 GiB 1 GiB to send");
    await shows(row("vm-1"), "vm-1 arrived a1 → b1 90 shop 2 GiB at 20s, took 20s, downtime 80ms, live");
    await shows("#hosts", /a1 a alive drained 20m .* b1 b alive accepted/);
    await shows("#link-legend", "a1 a2 a3 current capacity");
    assert.deepEqual([await count("#vms tbody tr"), await count("#timeline rect"), await count("#link-chart path")], [12, 6, 3]);
    await check("evacuating");

    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.emulateMedia({ colorScheme: "dark" });
    assert.notEqual(await background(), light);
    await page.setViewportSize({ width: 360, height: 740 });
    await check("narrow-dark");

    daemon.cluster = evacuating({ done: 12 });
    await shows("#headline", "12 of 12 VMs arrived");
    assert.deepEqual(new Set(daemon.ops), new Set(["status", "vms", "report", "replicas", "owners", "survival"]));
  });

  test("VMs at risk are named, also behind a newer drill that went well", async t => {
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

    const { page, shows, count, check } = await dashboard(t, cluster);
    await shows("#headline", "At risk");
    await shows("#risks", /^vm-11 b1 has 1 GiB free.* vm-12 expected 1m 10s after its host's battery ends$/);
    await shows("#race > .bad", "Battery (a3) 1m");
    await shows("#problems", new RegExp(`1 VM blocked vms-blocked Next: see lifeboat report ${ID}`));
    await check("at-risk");
    await page.click("#kinds [value=risk]");
    assert.equal(await count("#vms tbody tr"), 2);
    await page.click("#tabs :text('done')");
    await shows("#detail", /Not included, and still running at the source: 7\.$/);
    await shows("#subject", /^Partial evacuation 68f3a2c100000008 .* ago$/);
  });

  test("5,000 VMs can be paged, sorted and filtered across refreshes", async t => {
    const { page, daemon, shows, count, check } = await dashboard(t, evacuating({ vms: 5000, hosts: 100, done: 2000 }));
    await shows("#kinds", "All 5,000 Migrating 1 Waiting 2,999 Arrived 2,000");
    assert.equal(await count("#vms tbody tr"), 50);
    await check("5000");
    await page.click("#pager :text('Next')");
    await shows("#pager", /^51–100 of 5,000/);
    await page.click("#vms button[value=VM]");
    await page.click("#vms button[value=VM]");
    await shows("#vms tbody tr:first-child", /^vm-5000 /);
    await page.fill("#search", "VM-432 a21");
    await shows("#vms tbody", /^vm-4321 queued a21 50 – 2 GiB$/);
    daemon.cluster.vms[4320].priority = 99;
    await shows("#vms tbody", /^vm-4321 queued a21 99 – 2 GiB$/);
    assert.equal(await page.evaluate(() => document.activeElement.id), "search");
    await page.fill("#search", "nothing");
    await shows("#vms", "No VM matches.");
  });

  test("names with markup stay text, live and in the report", async t => {
    const name = "</script><!--<img src=x onerror=alert(1)><script>alert(`2`)</script>\"'&amp;$&";
    const cluster = evacuating();
    cluster.reports[0].waiting[1].reasons = [`${name}; remove it [vm-obstacle]`];
    cluster.status.daemon_problems = [`${name}; fix ${name} [hook-failed]`];
    const quoted = JSON.stringify(name);
    const hostile = JSON.parse(JSON.stringify(cluster)
      .replace(/"(vm-[167]|a3|shop|a>b)"/g, () => quoted).replaceAll('"a2"', '"__proto__"'));
    for (const [view, screenshot] of [[await dashboard(t, hostile), "hostile"], [await report(t, hostile), "hostile-report"]]) {
      await view.shows("#headline", "At risk");
      for (const id of ["vms", "risks", "problems", "hosts", "links", "timeline", "link-legend"]) {
        await until(async () => (await view.page.textContent(`#${id}`)).includes(name), true);
      }
      assert.deepEqual([await view.count("img"), await view.count("script")], [0, 2]);
      await view.check(screenshot);
    }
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

// States of a cluster, as a daemon's answers to `status`, `vms`, `report`, `present` and others.

const GIB = 2 ** 30;
export const ID = "68f3a2c100000007";

const host = (name, fields) => ({
  name, site: name[0], state: "alive", steward: false, vms_told: true, memory_total_bytes: 256 * GIB,
  memory_free_bytes: 96 * GIB, cpu_free_permille: 900, runtime_left_ms: null, nic_sent_bytes_per_sec: 0,
  nic_received_bytes_per_sec: 0, hypervisor_up: true, takes_arrivals: true, lacks: null, vms_left: 0, vms_stuck: 0,
  round_trip_us: 500, ...fields,
});

const described = ({ id, name, host: on }) => ({
  id, name, host: on, site: "a", state: "running", level: "good", home: null, protection: "replica", replica_host: "b1",
  data_age_s: 42, every_s: 300, target_s: 660, keep: { hourly: 24, daily: 7 }, points: 3, failover: null, next_step: null,
  last_test: { outcome: "passed", age_s: 7200, boot_ms: 7000, reason: null },
  commands: [{ label: "Test its recovery", command: `lifeboat recover ${name} --test` }],
});

export const task = fields => ({
  id: ID, kind: "evacuation", title: "Evacuation from a to b", state: "done", age_ms: 3_600_000, vms_done: 12, vms_total: 12,
  time_left_ms: null, forecast: null, failure: null, ...fields,
});

/** VMs vm-1, vm-2, ... on hosts a1, a2, ..., all ready to leave for b1. */
export function peacetime({ vms: vmCount = 12, hosts: hostCount = 3 } = {}) {
  const sources = Array.from({ length: hostCount }, (_, at) => host(`a${at + 1}`, { runtime_left_ms: (20 + at) * 60_000 }));
  const hosts = [...sources, host("b1")];
  const vms = Array.from({ length: vmCount }, (_, at) => ({
    id: `00000000-0000-0000-0000-${String(at + 1).padStart(12, "0")}`, name: `vm-${at + 1}`,
    host: sources[at % hostCount].name, heard: true, run_state: "running", state: "resting",
    priority: at === 0 ? 90 : 50, group: at < 2 ? "shop" : null, memory_bytes: 2 * GIB, remaining_bytes: 2 * GIB,
    endless: false, reasons: [],
  }));
  const links = [{
    name: "a>b", capacity_bytes_per_sec: 125e6, usable_bytes_per_sec: 120e6, arrived_bytes_per_sec: 0, senders: [],
    issuers: [], contested_slices: 0, round_trip_us: 20_000,
  }];
  return {
    status: {
      node: "a1", site: "a", carrier_up: true, uncertain: [], doubles: [], hosts, links, evacuations: [],
      data_age_ms: Object.fromEntries(hosts.map(({ name }) => [name, 300])), daemon_problems: [],
    },
    vms,
    reports: [],
    operations: [],
    present: {
      situation: "prepared", level: "good", headline: "Prepared", causes: [], vms: vms.map(described), tasks: [],
      summary: "Every VM would survive the loss of its site, with data up to 42s old.",
    },
    doctor: {
      ready: true,
      hosts: hosts.map(({ name }) => ({ name, ready: true, findings: [] })),
      vms: vms.map(({ id, name, host: from }) => ({ id, name, from, to: "b1", ready: true, findings: [] })),
    },
  };
}

/** Each VM takes 20 s. `done` have arrived, the next one is half way, and the deadline leaves 2 minutes to spare. */
export function evacuating({ done = 5, ...sizes } = {}) {
  const cluster = peacetime(sizes);
  const { status, vms } = cluster;
  const arrived = vms.slice(0, done).map(({ id, name, host: from }, at) => ({
    id, name, from, to: "b1", start_ms: at * 20_000, end_ms: (at + 1) * 20_000, ran: true, downtime_ms: 80,
    bytes_needed: 2 * GIB, bytes_sent: 2 * GIB, attempts: 1, dirty_bytes_per_sec: 0,
  }));
  const waiting = vms.slice(done);
  vms.forEach((vm, at) => Object.assign(vm, at < done ? { host: "b1" } : { state: "queued" }));
  const [moving] = waiting;
  if (moving) {
    Object.assign(moving, { state: "moving", remaining_bytes: GIB });
    vms.push({ ...moving, host: "b1", state: "arriving", run_state: "incoming" });
    status.links[0].senders = [{ host: moving.host, tokens: 1000, sent_bytes_per_sec: 107e6, held_back: "tokens" }];
    status.links[0].arrived_bytes_per_sec = 107e6;
  }
  const sources = status.hosts.filter(one => one.site === "a");
  for (const one of sources) {
    Object.assign(one, { takes_arrivals: false, vms_left: waiting.filter(vm => vm.host === one.name).length });
  }
  const [age, needed] = [done * 20_000 + 10_000, waiting.length * 20_000 - 10_000];
  const evacuation = {
    id: ID, initiator: "a1", from: ["a"], to: ["b"], state: moving ? "active" : "done", age_ms: age, counted_from_ms: 0,
    deadline_ms: age + needed + 120_000, deadline_left_ms: needed + 120_000, sources: sources.map(one => one.name),
    vms_left: waiting.length, vms_stuck: 0, vms_unknown: 0, vms_not_heard: 0, vms_arrived: done,
    bytes_left: waiting.reduce((sum, vm) => sum + vm.remaining_bytes, 0), silent: [], distant: [], hypervisor_down: [],
    remaining_ms: moving ? needed : null,
  };
  status.evacuations.push(evacuation);
  const { present } = cluster;
  present.vms.slice(0, done).forEach(vm => Object.assign(vm, { home: vm.host, host: "b1", site: "b", level: "neutral" }));
  if (moving) present.vms[done].state = "migrating";
  Object.assign(present, moving
    ? { situation: "migrating", headline: "Evacuating", summary: `Evacuation from a to b has finished ${done} of ${present.vms.length} VMs.` }
    : { situation: "away", headline: "VMs are away from home", summary: "To move them back, run `lifeboat restore --all`." }, {
    level: "neutral",
    tasks: [task({
      state: evacuation.state, age_ms: age, vms_done: done, vms_total: present.vms.length,
      time_left_ms: evacuation.remaining_ms,
      forecast: evacuation.state !== "active" ? null : {
        level: "good", headline: "On track", detail: "Expected to finish 2m before the deadline.",
        battery: { host: "a1", left_ms: sources[0].runtime_left_ms }, at_risk: [],
      },
    })],
  });
  cluster.reports.push({
    evacuation, links: status.links, arrived, waiting, uncertain: [], doubles: [], late: [], goes_on: [], moved_by: [],
    measures: {
      total_ms: done * 20_000, mean_individual_ms: 20_000, mean_completion_ms: 0, max_downtime_ms: 80,
      bytes_needed: done * 2 * GIB, bytes_sent: done * 2 * GIB, vms_not_counted: 0, capacity_bytes_per_sec: 125e6,
      capacity_from: "estimate", bound_total_ms: 0, bound_individual_ms: 0, score: 1,
    },
  });
  return cluster;
}

/** Site a has failed after a finished evacuation and restore, as b1 sees it. */
export function outage() {
  const cluster = evacuating({ done: 12 });
  const { status, present } = cluster;
  Object.assign(status, { node: "b1", site: "b" }).hosts.slice(0, 3).forEach(one => { one.state = "dead"; });
  const summary = "Site a has been unreachable for 16s. 12 VMs can be recovered, with data up to 42s old.";
  const problem = "Site a has been unreachable for 16s. If it is powered off, run `lifeboat recover --from a`. [host-unreachable]";
  const vms = peacetime().present.vms.map(vm => ({
    ...vm, state: "unreachable", level: "bad", keep: null, next_step: { action: "recover it", detail: problem },
  }));
  Object.assign(present, {
    situation: "outage", level: "bad", headline: "Site a is unreachable", summary, vms,
    causes: [{ level: "bad", problem, vms: vms.map(vm => vm.name) }],
  });
  return cluster;
}

/** Adds what an open VM asks for: points that are so many minutes old, and the consoles of its last test. */
export function withDetails(cluster, minutes = [1300, 700, 180, 120, 60, 1]) {
  const [{ id, name }] = cluster.vms;
  const points = minutes.map(age => ({
    id, name, host: "b1", time_ms: Date.now() - age * 60_000, quiesced: true, together: false, bytes: 2 ** 24,
  }));
  const png = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkYPhfDwAChwGA60e6kgAAAABJRU5ErkJggg==";
  return {
    ...cluster,
    points: { points, unreachable: [] },
    last_screen: { operation: "op-5c1e09b7", age_ms: 7_260_000, png, serial: "Booting\nlogin:" },
  };
}

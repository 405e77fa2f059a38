// States of a cluster, as a daemon's answers to `status`, `vms`, `report` and `doctor`.

const GIB = 2 ** 30;
export const ID = "68f3a2c100000007";

const host = (name, fields) => ({
  name, site: name[0], state: "alive", steward: false, vms_told: true, memory_total_bytes: 256 * GIB,
  memory_free_bytes: 96 * GIB, cpu_free_permille: 900, runtime_left_ms: null, nic_sent_bytes_per_sec: 0,
  nic_received_bytes_per_sec: 0, hypervisor_up: true, takes_arrivals: true, lacks: null, vms_left: 0, vms_stuck: 0,
  round_trip_us: 500, ...fields,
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
    survival: survival(vms),
    doctor: {
      ready: true,
      hosts: hosts.map(({ name }) => ({ name, ready: true, findings: [] })),
      vms: vms.map(({ id, name, host: from }) => ({ id, name, from, to: "b1", ready: true, findings: [] })),
    },
  };
}

/** The verdict on these VMs of site a. `loss` overrides what the loss of that site would do to the first. */
export function survival(vms, loss = {}) {
  const fate = { level: "good", to: "b1", data_loss_s: 0, time_to_service_ms: 7000, problem: null };
  const all = vms.map(({ id, name, host: from }, at) => ({
    id, name, host: from, site: "a", last_test: { outcome: "passed", age_s: 7200 },
    power_failure: { ...fate, outcome: "migrates" }, site_loss: { ...fate, outcome: "recovers", data_loss_s: 42, ...(at ? {} : loss) },
  }));
  const [power, lost] = [all[0].power_failure, all[0].site_loss].map(one => ({ ...one, surviving_vms: vms.length - (one.to ? 0 : 1) }));
  const flags = { unprotected: false, rpo_missed: false, test_due: false };
  return { evacuating: false, sites: [{ site: "a", vms: vms.length, power_failure: power, site_loss: lost }], vms: all.map(vm => ({ ...vm, ...flags })) };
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

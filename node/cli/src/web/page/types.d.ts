// The parts of state.json that the page reads. Used only by the type check in tests/browser/run.

type Level = "bad" | "warning" | "neutral" | "good";
type Child = Node | string | number | false | null | undefined;

interface State {
  time: string;
  problems: string[];
  status: {
    node: string; site: string; hosts: Host[]; links: Link[]; evacuations: Evacuation[];
    data_age_ms?: Record<string, number>; recoveries?: Recovered[]; conflicts?: { name: string; hosts: string[] }[];
    power?: Record<string, { on_battery: boolean; battery_ms: number | null }>; stranded_vms?: { id: string; name: string }[];
  };
  vms: Vm[];
  report: EvacuationReport | null;
  other_reports: EvacuationReport[];
  outlooks: Outlook[];
  /** These four are absent from the HTML report. */
  link_history?: Sample[];
  readiness?: Readiness | null;
  standby?: Standby | null;
  survival?: Survival | null;
}

interface Standby { replicas: Replica[]; replicas_unknown_on: string[]; evacuation_times: EvacuationTime[] }

interface Replica {
  name: string; host: string; replica_host: string; every_s: number; state: string; age_s: number | null;
  overdue: boolean; pending_bytes: number | null; problem: string | null; points: number | null; test_age_s: number | null;
  last_test?: { outcome: string; age_s: number } | null;
}

interface EvacuationTime {
  site: string; duration_ms: number | null; bytes: number; blocked_vms: number; capacity_assumed: boolean;
  unknown_hosts: string[];
}

interface Host {
  name: string; site: string; state: string; hypervisor_up: boolean; takes_arrivals: boolean;
  lacks: string | null; memory_free_bytes: number; memory_total_bytes: number; runtime_left_ms: number | null;
  nic_sent_bytes_per_sec: number; nic_received_bytes_per_sec: number; vms_left: number; vms_stuck: number;
}

interface Link {
  name: string; capacity_bytes_per_sec: number; capacity_assumed: boolean; arrived_bytes_per_sec: number;
  senders: { host: string; tokens: number }[];
}

interface Evacuation {
  id: string; from: string[]; to: string[]; state: string; merged_into: string | null; partial?: boolean;
  age_ms: number; counted_from_ms: number; deadline_ms: number | null; deadline_left_ms: number | null;
  sources: string[]; vms_arrived: number; bytes_left: number;
}

interface Vm {
  id: string; name: string; host: string; heard: boolean; run_state: string; state: string; priority: number;
  group: string | null; memory_bytes: number; remaining_bytes: number; reasons: string[];
}

interface Arrival {
  id: string; name: string; from: string; to: string; start_ms: number; end_ms: number; ran: boolean;
  downtime_ms: number | null; bytes_sent: number | null; attempts: number;
}

interface Recovered { id: string; name: string; from: string; to: string; epoch: number; data_age_ms: number | null }

interface Saved { zero_bytes: number; deduplicated_bytes: number; compressed_bytes: number }

interface EvacuationReport {
  evacuation: Evacuation; links: Link[]; arrived: Arrival[]; waiting: Vm[]; recovered: Recovered[];
  measures: {
    total_ms: number; max_downtime_ms: number | null; pauses_not_known: number; bytes_sent: number | null;
    vms_not_counted: number;
  } | null;
  restarted?: Record<string, { forced: boolean | null }>; replica_age_s?: Record<string, number>;
  services?: { id: string; answered_after_ms: number | null; failure: string | null }[];
  savings?: { total: Saved | null; vms: Record<string, Saved> };
}

interface Outlook {
  evacuation: string; level: Level; headline: string; detail: string; current: boolean; partial: boolean;
  vms_arrived: number; vms_recovered: number; vms_remaining: number; vms_total: number; time_left_ms: number | null;
  battery: { host: string; left_ms: number } | null;
  at_risk: { id: string; name: string; why: string }[];
  problems: string[];
}

interface Sample {
  age_ms: number; duration_ms: number; senders: { link: string; host: string; sent_bytes_per_sec: number }[];
}

interface Finding { code: string; blocks: boolean; problem: string; fix: string }
interface Checked { name: string; ready: boolean; findings: Finding[] }
interface Diagnosis { ready: boolean; hosts: Checked[]; vms: (Checked & { id: string })[] }
interface Readiness { age_ms: number | null; error: string | null; diagnosis: Diagnosis | null }

/** The top of the page, for an evacuation or for readiness. */
interface Summary {
  level: Level; headline: string; detail: string; subject: string;
  progress?: Element; tiles: Element[]; race: Element[];
  risksTitle: string; risks: { name: string; why: string }[]; noRisks: string;
  problems: Problem[];
}

interface Problem { what: string; step: string; code: string; warning?: boolean }

/** One VM in the table. */
interface Row {
  name: string; id: string; kind: string; label: string; host: string; group: string; detail: string;
  priority?: number; memory?: number; progress?: number;
}

type SurvivalLevel = "good" | "accepted" | "warning" | "unknown" | "bad";

interface SiteFate { level: SurvivalLevel; surviving_vms: number; data_loss_s: number | null; time_to_service_ms: number | null }

interface SiteSurvival { site: string; vms: number; power_failure: SiteFate; site_loss: SiteFate }

interface Fate {
  level: SurvivalLevel; outcome: "migrates" | "restarts" | "recovers" | "lost" | "unknown"; to: string | null;
  data_loss_s: number | null; time_to_service_ms: number | null; problem: string | null;
}

interface VmSurvival {
  name: string; host: string; power_failure: Fate; site_loss: Fate; last_test: { outcome: string; age_s: number } | null;
}

interface Survival { sites: SiteSurvival[]; vms: VmSurvival[] }

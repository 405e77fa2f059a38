// The parts of the JSON that the page and the report read. Used only by the type check in tests/browser/run.

type Level = "bad" | "warning" | "neutral" | "good";
type Child = Node | string | number | false | null | undefined;

interface Status {
  node: string; site: string; hosts: Host[]; links: Link[]; evacuations: Evacuation[];
  data_age_ms?: Record<string, number>; recoveries?: Recovered[]; conflicts?: { name: string; hosts: string[] }[];
  power?: Record<string, { on_battery: boolean; battery_ms: number | null }>; stranded_vms?: { id: string; name: string }[];
}

interface Snapshot {
  time: string; problems: string[]; status: Status; vms: Vm[]; report: EvacuationReport | null;
  other_reports: EvacuationReport[]; outlooks: Outlook[];
}

/** state.json?view=present */
interface View {
  time: string; present: Present; operations: Operation[]; status: Status;
  migrations: (Snapshot & { link_history: Sample[] }) | null;
}

interface Present { level: Level; headline: string; summary: string; causes: Cause[]; vms: PresentVm[]; tasks: Task[] }

interface Cause { level: Level; problem: string; vms: string[] }

interface PresentVm {
  id: string; name: string; host: string; site: string | null; state: string; level: Level; home: string | null;
  protection: string; replica_host: string | null; data_age_s: number | null; every_s: number | null; target_s: number | null;
  keep: Record<string, number | null> | null; points: number | null; failover: string | null;
  last_test: { outcome: string; age_s: number; boot_ms: number | null; reason: string | null } | null;
  next_step: { action: string; detail: string } | null; commands: { label: string; command: string }[];
}

interface Task {
  id: string; kind: string; title: string; state: string; age_ms: number; vms_done: number; vms_total: number | null;
  time_left_ms: number | null; forecast: Forecast | null; failure: string | null;
}

type Forecast = Pick<Outlook, "level" | "headline" | "detail" | "battery" | "at_risk">;

interface Operation { id: string; kind: string; progress: { id: string; finished: boolean; text: string }[] }

/** What an active task is doing with a VM. */
interface Activity { text: string; look: string; part?: number }

/** One VM in the page's table. */
interface VmRow extends PresentVm { kind: string; activity?: Activity }

interface Point {
  time: string; age_s: number; host: string; bytes: number; quiesced: boolean; commands: Record<string, string>;
}

interface DataAge { ago_s: number; data_age_s: number; target_s: number }

/** vms/ID/history.json */
interface VmHistory { points: Point[] | null; unreachable: string[]; error: string | null; data_ages: DataAge[] }

/** vms/ID/screen.json */
interface LastScreen { operation: string; age_ms: number; png: string | null; serial: string }

interface Host {
  name: string; site: string; state: string; hypervisor_up: boolean; takes_arrivals: boolean;
  vms_told: boolean; lacks: string | null; memory_free_bytes: number; memory_total_bytes: number; runtime_left_ms: number | null;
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

/** The top of the report. */
interface Summary {
  level: Level; headline: string; detail: string; subject: string;
  progress?: Element; tiles: Element[]; race: Element[];
  risks: { name: string; why: string }[];
  problems: Problem[];
}

interface Problem { what: string; step: string; code: string }

/** One VM in the report's table. */
interface Row {
  name: string; id: string; kind: string; label: string; host: string; group: string; detail: string;
  priority?: number; memory?: number; progress?: number;
}

//! One node: everything it knows, and what it decides from it.
//!
//! Each call to [`Node::handle`] takes in one thing that happened and then brings everything that
//! follows from it up to date: who is alive, which slices are ours, the common order, shares,
//! tables, grants, starts. After mere figures it may leave that to the next call (`news`). What must be
//! done comes out of [`Node::poll_output`] in order; outputs that rest on something durable wait inside
//! until it is.

pub(crate) mod absorb;
mod addressed;
mod advice;
pub(crate) mod barred;
mod both_ends;
mod checks;
mod claims;
mod commit;
mod confirms;
mod departed;
mod division;
pub(crate) mod elsewhere;
pub(crate) mod ended;
pub(crate) mod estimate;
pub(crate) mod fallen;
pub mod foresight;
mod heard;
mod heartbeat;
pub(crate) mod manifest;
mod news;
mod placing;
pub(crate) mod queue;
mod replicated;
pub(crate) mod samples;
pub(crate) mod schedule;
pub(crate) mod shown;
mod standing;
mod stock;
mod stranded;
mod strays;
pub(crate) mod streams;
mod unwritable;
mod vouched;
mod waiting;

use alloc::{collections::VecDeque, string::String, sync::Arc, vec::Vec};
use core::time::Duration;

use self::{
    advice::{Advised, Turns},
    claims::Claims,
    division::Told,
    elsewhere::Double,
    foresight::Foresight,
    manifest::Manifests,
    news::is_looked_at,
    samples::Samples,
    stranded::AllStranded,
    strays::Strays,
};
use crate::{
    arrivals::{Arrival, Arrivals},
    audience::Audience,
    capacity::Capacity,
    cluster::{Replication, Stewards},
    config::Config,
    departures::{Departure, Departures, Remedy, step},
    directory::Directory,
    effects::Effects,
    evacuation::Evacuations,
    ids::{EvacuationId, Incarnation, LinkId, MoveId, NodeId, SiteId, VmId},
    input::{HostSample, Input},
    journal::{self, Decided, Key, Value},
    membership::Membership,
    message::{Inventory, InventoryVm},
    output::Output,
    planted::Bug,
    preflight::Eligibility,
    scheduler::{groups::StartedGroups, placement::Placement},
    sorted::{ByNode, Map, Set},
    time::{Instant, milliseconds},
    tokens::{
        holder::Holder,
        issuer::{Issuer, Target},
    },
    units::BytesPerSec,
    vm::{Outcome, Vm},
};

/// Longest time between two wake-ups.
const LONGEST_SLEEP: Duration = Duration::from_millis(500);
/// The same of a node that issues nothing and moves nothing.
const LONGEST_IDLE_SLEEP: Duration = Duration::from_secs(2);
/// Why the hypervisor counts as down from the start until it has answered once.
const NOT_ANSWERED_YET: &str = "it has not answered yet";

/// What another node last said of its VMs.
#[derive(Debug, Clone, Default, Hash)]
pub struct KnownInventory {
    pub(crate) incarnation: Incarnation,
    pub(crate) version: u64,
    /// The parts of that version that were heard, by number.
    pub(crate) parts: Map<u16, Arc<Inventory>>,
    /// All parts of the last version that was heard whole.
    pub(crate) complete: Vec<Arc<Inventory>>,
    /// The life of the daemon that told it.
    pub(crate) complete_in: Incarnation,
    /// When the newest of it was complete here.
    pub(crate) told_at: Instant,
    /// Whether its hypervisor has been down since.
    pub(crate) is_overtaken: bool,
    /// Those of them that run there for certain.
    pub(crate) running: Set<VmId>,
    /// Those of which it has more than a definition.
    pub(crate) live: Set<VmId>,
    /// Memory that the largest of them needs elsewhere, bytes.
    pub(crate) largest: u64,
    /// Memory of all of them, bytes.
    pub(crate) memory: u64,
    /// VMs that have arrived here from that host, and when. An inventory written earlier may still be on its way.
    departed: Map<VmId, Instant>,
}

impl KnownInventory {
    /// All its VMs, as it told them last.
    pub(crate) fn vms(&self) -> impl Iterator<Item = &InventoryVm> {
        self.complete.iter().flat_map(|part| &part.vms)
    }

    /// Whether none has been complete here yet.
    pub(crate) fn is_untold(&self) -> bool {
        self.told_at == Instant::default()
    }
}

/// How often a VM's move has failed, and when to try again.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Setback {
    pub(crate) failures: u32,
    pub(crate) not_before: Instant,
    pub(crate) reason: String,
    /// What the next attempt does for its guest, since that has outrun one.
    pub(crate) remedy: Remedy,
    /// How many attempts by post-copy have failed: there is no third one.
    pub(crate) failed_post_copies: u8,
    /// Bytes that its attempts put on the wire in vain.
    pub(crate) sent: u64,
    /// Destinations that refused it, until when they are passed over, and why.
    pub(crate) refused: Map<NodeId, (Instant, String)>,
}

/// One node's state machine.
#[derive(Debug, Clone, Hash)]
pub struct Node {
    pub(crate) me: NodeId,
    pub(crate) site: SiteId,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: Config,
    pub(crate) directory: Directory,
    pub(crate) membership: Membership,
    replication: Replication,
    pub(crate) stewards: Stewards,
    pub(crate) evacuations: Evacuations,
    pub(crate) holders: Map<LinkId, Holder>,
    pub(crate) issuers: Map<LinkId, Issuer>,
    /// The highest table version of this node's earlier terms as a successor.
    last_table_version: u64,
    pub(crate) capacities: Map<LinkId, Capacity>,
    pub(crate) samples: Samples,
    pub(crate) granted: Map<LinkId, (BytesPerSec, Instant)>,
    pub(crate) host: HostSample,
    pub(crate) hypervisor_down: Option<String>,
    /// Why the journal takes no writes, while it does not.
    journal_failed: Option<String>,
    /// Why the carrier here cannot be started, if it cannot.
    carrier_failed: Option<String>,
    /// Whether that is only what this node concludes from its silence.
    journal_hangs: bool,
    /// Since when what was written, while that is not durable, has been waiting without any progress.
    writes_since: Instant,
    pub(crate) vms: Map<VmId, Vm>,
    pub(crate) setbacks: Map<VmId, Setback>,
    pub(crate) eligibility: Eligibility,
    /// VMs that ended here before they had left, and whether the hypervisor has been told in this life that
    /// they stay.
    ended: Map<VmId, bool>,
    /// VMs that run here and wait to leave, and whether they were seen to run in this life.
    waiting: Map<VmId, bool>,
    started_groups: StartedGroups,
    placement: Placement,
    foresight: Foresight,
    /// Since when VMs of which nobody has been told yet cannot go.
    stuck_since: Map<VmId, Instant>,
    stuck_looked_at: Instant,
    /// By which move each VM left that settled elsewhere and of which a definition may still be here.
    pub(crate) given_away: Map<VmId, MoveId>,
    given_away_told_at: Instant,
    pub(crate) departures: Departures,
    /// From the order to start a move here until its first bytes flow, a running mean.
    setup: Option<Duration>,
    pub(crate) arrivals: Arrivals,
    pub(crate) outcomes: Map<(EvacuationId, VmId), Outcome>,
    manifests: Manifests,
    pub(crate) inventories: Map<NodeId, KnownInventory>,
    /// Whether anyone has said anything new of what it runs, or has fallen silent or come back.
    inventories_changed: bool,
    inventories_compared_at: Instant,
    doubles: Map<VmId, Double>,
    claims: Map<VmId, Claims>,
    pub(crate) stranded: AllStranded,
    /// The hosts that were heard, by site, each with its free memory if it takes arrivals: who hears
    /// thousands cannot go through all of them for a few.
    rooms: Map<SiteId, Map<NodeId, Option<u64>>>,
    /// Whom this node speaks to.
    audience: Audience,
    /// When this node last saw to whom it wants to speak, and whether something
    /// may have changed that since.
    wished_at: Instant,
    wishes_stale: bool,
    /// The other ends of this node's moves, and since when they are that.
    partners: Map<NodeId, Instant>,
    /// Until when an evacuation that was asked for here is told to all stewards.
    tells_all_until: Instant,
    /// What the lead of each link advised this node.
    advised: Map<LinkId, Advised>,
    /// What this node as a lead has to say to each sender of a link.
    turns: Map<LinkId, Map<NodeId, Turns>>,
    /// How this node as a lead divides its links.
    own_divisions: Map<LinkId, Vec<Target>>,
    /// How the leads of the links whose tokens this node issues divide them.
    told_divisions: Map<LinkId, Told>,
    /// Who does not hear the leads of the links whose tokens this node issues.
    strays: Strays,
    /// When this node last recomputed its schedule, and whether anything has happened since.
    divided_at: Instant,
    division_is_stale: bool,
    /// Whether something has happened that the division of the links must not wait for.
    news: bool,
    /// Until when this node confirms the tables that it goes by.
    confirms_until: Instant,
    /// Evacuations that each peer has been heard to know in its present life.
    pub(crate) heard_of: ByNode<Set<EvacuationId>>,
    /// The last life of each node, this one included, in which its hypervisor has answered: what it says
    /// of its queue since then is what it has, or had.
    pub(crate) listed_in: Map<NodeId, Incarnation>,
    /// Commits heard of moves that the journal here does not know, with whether the VM is to run.
    pub(crate) given_here: Map<VmId, (MoveId, bool)>,
    pub(crate) leaving: bool,
    pub(crate) started_at: Instant,
    attempt: u64,
    pub(crate) heartbeat_number: u64,
    heartbeat_urgent: bool,
    inventory_version: u64,
    inventory_sent: Vec<InventoryVm>,
    outcomes_sent: Vec<(EvacuationId, Outcome)>,
    ticked_at: Instant,
    /// When the next step is due at the latest.
    wakes_at: Instant,
    evacuations_kept_at: Instant,
    all_kept_at: Instant,
    pub(crate) persists: u64,
    durable: u64,
    outputs: VecDeque<Output>,
    held: VecDeque<(u64, Output)>,
}

impl Node {
    /// A node that starts now. `incarnation` is higher than in every former life of this daemon.
    /// `journal` is all that former lives made durable.
    ///
    /// # Errors
    /// A sentence, if `me` is not listed or the journal holds something unreadable.
    pub fn new(
        now: Instant,
        me: NodeId,
        incarnation: Incarnation,
        config: Config,
        directory: Directory,
        journal: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<Self, String> {
        config.check()?;
        let site = directory
            .site_of(me)
            .ok_or_else(|| String::from("this node is not listed in the cluster file"))?;
        let mut node = Self {
            me,
            site,
            incarnation,
            membership: Membership::new(me, incarnation, &config),
            replication: Replication::new((me, site), incarnation, &config, &directory),
            stewards: Stewards::new((me, site), &config, &directory),
            evacuations: Evacuations::default(),
            holders: Map::new(),
            issuers: Map::new(),
            last_table_version: 0,
            capacities: Map::new(),
            samples: Samples::new(config.tuning()),
            granted: Map::new(),
            host: HostSample::default(),
            hypervisor_down: Some(NOT_ANSWERED_YET.into()),
            journal_failed: None,
            carrier_failed: None,
            journal_hangs: false,
            writes_since: now,
            vms: Map::new(),
            setbacks: Map::new(),
            eligibility: Eligibility::default(),
            ended: Map::new(),
            stuck_since: Map::new(),
            stuck_looked_at: Instant::default(),
            waiting: Map::new(),
            given_away: Map::new(),
            given_away_told_at: Instant::default(),
            departures: Departures::default(),
            setup: None,
            arrivals: Arrivals::default(),
            outcomes: Map::new(),
            manifests: Manifests::default(),
            inventories: Map::new(),
            inventories_changed: false,
            inventories_compared_at: Instant::default(),
            doubles: Map::new(),
            claims: Map::new(),
            stranded: AllStranded::default(),
            rooms: Map::new(),
            audience: Audience::new(config.urgent_spacing),
            partners: Map::new(),
            wished_at: Instant::default(),
            wishes_stale: true,
            tells_all_until: Instant::default(),
            advised: Map::new(),
            turns: Map::new(),
            own_divisions: Map::new(),
            told_divisions: Map::new(),
            strays: Strays::new(),
            divided_at: Instant::default(),
            division_is_stale: false,
            news: true,
            confirms_until: Instant::default(),
            heard_of: ByNode::default(),
            listed_in: Map::new(),
            given_here: Map::new(),
            leaving: false,
            started_groups: StartedGroups::default(),
            placement: Placement::default(),
            foresight: Foresight::default(),
            started_at: now,
            attempt: 0,
            heartbeat_number: 0,
            heartbeat_urgent: true,
            inventory_version: 0,
            inventory_sent: Vec::new(),
            outcomes_sent: Vec::new(),
            ticked_at: now,
            wakes_at: now,
            evacuations_kept_at: now,
            all_kept_at: now,
            persists: 0,
            durable: 0,
            outputs: VecDeque::new(),
            held: VecDeque::new(),
            config,
            directory,
        };
        let directory = node.directory.clone();
        for (link, entry) in directory.links() {
            let tuning = node.config.tuning();
            let capacity =
                Capacity::new(entry.initial, entry.ceiling, entry.reserve_permille, tuning);
            node.capacities.insert(link, capacity);
            if entry.from == site {
                node.holders.insert(link, Holder::new(now, link, &node.config));
            }
        }
        node.take_roles(now);
        node.restore(now, journal)?;
        node.wakes_at = node.next_step();
        Ok(node)
    }

    fn restore(&mut self, now: Instant, journal: &[(Vec<u8>, Vec<u8>)]) -> Result<(), String> {
        let mut fx = Effects::default();
        for (key, value) in journal {
            let entry = journal::read(key, value)
                .map_err(|error| alloc::format!("the journal has an unreadable record: {error}"))?;
            match entry {
                (Key::Evacuation(_), Value::Evacuation(mut record, written_at)) => {
                    // After a restart of the host its clock may have begun anew: then less is known.
                    let meanwhile = milliseconds(now.since(written_at));
                    record.age_ms = record.age_ms.saturating_add(meanwhile);
                    self.evacuations.merge(now, &record);
                }
                (Key::Departure(id), Value::Departure(_))
                    if self.config.planted(Bug::QueueEntryDropped) =>
                {
                    self.setbacks.entry(id.vm).or_default().not_before = Instant(u64::MAX);
                }
                (Key::Arrival(_), Value::Arrival(_))
                    if self.config.planted(Bug::JournalOrderMatters)
                        && self.arrivals.all().next().is_some() => {}
                (Key::Departure(id), Value::Departure(record)) => {
                    if !record.claimed_by.is_empty() {
                        let claims = record.claimed_by.iter().map(|node| (*node, None));
                        self.claims.insert(id.vm, claims.collect());
                    }
                    if record.decided == Decided::Kept && record.vm.state.resumes() {
                        // Its host may have lost power since; if it runs, the hypervisor's list says so.
                        self.note_ended(id.vm, &mut fx);
                    }
                    self.departures.insert(step::restored(now, id, record, &mut fx));
                }
                (Key::Arrival(id), Value::Arrival(record)) => {
                    self.arrivals.restore(now, id, record, &mut fx);
                }
                (Key::Outcome(evacuation, vm), Value::Outcome(outcome)) => {
                    self.outcomes.insert((evacuation, vm), outcome);
                }
                (Key::Remains(id), Value::Remains) => {
                    self.given_away.insert(id.vm, id);
                }
                (Key::Stranded(id), Value::Stranded(record)) => self.stranded.restore(id, record),
                (Key::Ended(vm), Value::Ended) => {
                    self.ended.insert(vm, false);
                }
                (Key::Kept(id), Value::Kept(evacuation)) => {
                    self.departures.kept.insert(id, evacuation);
                }
                (Key::Due(evacuation, vm), Value::Due(due)) => {
                    self.manifests.restore_due(evacuation, vm, due);
                }
                (Key::Manifest(evacuation), Value::Manifest(told)) => {
                    self.manifests.restore(evacuation, told);
                }
                (Key::Merged(evacuation, into), Value::Merged) => {
                    self.manifests.restore_merged(evacuation, into);
                }
                (Key::Waits(vm), Value::Waits) => {
                    self.waiting.insert(vm, false);
                }
                _ => return Err("a journal record does not match its key".into()),
            }
        }
        self.flush(now, fx);
        Ok(())
    }

    /// Takes in one thing that happened. Total: hostile or stale input becomes a notice.
    pub fn handle(&mut self, now: Instant, input: Input) {
        let mut fx = Effects::default();
        let is_due = now >= self.wakes_at;
        self.allow_for_lag(now);
        let changes_wishes = !matches!(input, Input::Wake);
        let wishes_were_stale = core::mem::replace(&mut self.wishes_stale, changes_wishes);
        let is_looked_at = is_looked_at(&input);
        self.news |= !is_looked_at && !matches!(input, Input::Wake);
        self.absorb(now, input, &mut fx);
        self.wishes_stale |= wishes_were_stale;
        let waits = is_looked_at && fx.is_empty() && !is_due;
        self.division_is_stale = true;
        // What was said may call for an answer before that, or at once.
        let next = waits.then(|| self.next_answer().min(self.wakes_at)).filter(|next| *next > now);
        if next.is_none() {
            self.follow(now, &mut fx);
        }
        self.flush(now, fx);
        self.wakes_at = next.unwrap_or_else(|| self.next_step());
    }

    /// Everything that follows from what is known now.
    fn follow(&mut self, now: Instant, fx: &mut Effects) {
        self.watch_journal(now, fx);
        self.watch_members(now, fx);
        self.compare_inventories(now, fx);
        self.resume_ready(now, fx);
        for id in self.arrivals.put_away(now, fx) {
            self.left_its_source(now, id);
        }
        self.expire_checks(now);
        self.tick_moves(now, fx);
        self.tick_stranded(now, fx);
        self.clear_remains(now, fx);
        self.keep_evacuations(now, fx);
        self.vouch_for_arrivals(now, fx);
        self.take_roles(now);
        self.update_claims(now, fx);
        self.news |= fx.urgent;
        if now >= self.next_division() {
            (self.divided_at, self.division_is_stale, self.news) = (now, false, false);
            let orders = self.estimate(now, fx);
            self.place(now, fx);
            self.follow_advice(now, fx);
            self.tell_late(now, fx);
            self.issue(now, orders);
        } else {
            self.issue_as_told(now);
        }
        self.grant(now, fx);
        self.ticked_at = now;
        self.heartbeat_urgent |= core::mem::take(&mut fx.urgent);
        self.speak_to_each(now, fx);
        self.replicate(now, fx);
    }

    /// Time for which this daemon did not run is not counted as silence of the others: their messages are still
    /// in its queues. This is the local health awareness of Lifeguard (Dadgar et al., 2018).
    fn allow_for_lag(&mut self, now: Instant) {
        let lag = now.since(self.wakes_at);
        if lag > self.config.busy_heartbeat {
            self.membership.postpone(self.wakes_at, lag);
            self.replication.postpone(self.wakes_at, lag);
        }
    }

    /// Starts or stops issuing when this node becomes a successor or stands down.
    fn take_roles(&mut self, now: Instant) {
        let is_root = self.replication.is_root();
        self.wishes_stale |= self.stewards.update(now, is_root);
        for link in self.stewards.links().collect::<Vec<_>>() {
            match (self.issues(self.me, link), self.issuers.contains_key(&link)) {
                (true, false) => {
                    let mut issuer = Issuer::new(link, self.config.lease_with_drift());
                    if self.stewards.has_successors(link) {
                        issuer = issuer.among_successors();
                    }
                    // Senders ignore a table that is older than one of an earlier term.
                    let issuer = issuer.after_version(self.last_table_version);
                    self.issuers.insert(link, issuer.with(self.config.all_planted()));
                }
                (false, true) => {
                    let version = self.issuers.remove(&link).map(|issuer| issuer.table().version);
                    self.last_table_version = self.last_table_version.max(version.unwrap_or(0));
                    self.forget_link(link);
                }
                _ => {}
            }
        }
    }

    /// What the journal has to say of each move here, encoded: of those that leave, once they have begun.
    pub fn moves_as_written(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let begun = self.departures.all().filter(|one| one.has_begun());
        let departures = begun.map(Departure::entry);
        let arrivals = self.arrivals.all().map(Arrival::entry);
        let all = departures.chain(arrivals);
        all.map(|(key, value)| (journal::encode(&key), journal::encode(&value))).collect()
    }

    fn flush(&mut self, now: Instant, mut fx: Effects) {
        self.say_commits(now, &mut fx);
        for (bug, is_decided) in [(Bug::BeginningUnwritten, false), (Bug::DecisionUnwritten, true)]
        {
            if self.config.planted(bug) {
                fx.changes.retain(|change| !journal::is_departure(change, is_decided));
            }
        }
        for dropped in &fx.dropped {
            self.held.retain(
                |(_, output)| !matches!(output, Output::PrepareArrival { id, .. } if id == dropped),
            );
        }
        self.outputs.extend(fx.now);
        if !fx.changes.is_empty() {
            if self.durable >= self.persists {
                self.writes_since = now;
            }
            self.persists += 1;
            self.outputs
                .push_back(Output::Persist { sequence: self.persists, changes: fx.changes });
        }
        if self.durable >= self.persists {
            self.outputs.extend(fx.after_durable);
        } else {
            let sequence = self.persists;
            self.held.extend(fx.after_durable.into_iter().map(|output| (sequence, output)));
        }
        self.heartbeat_urgent |= fx.urgent;
    }

    fn durable(&mut self, now: Instant, sequence: u64, fx: &mut Effects) {
        if sequence > self.durable {
            self.journal_progresses(now, fx);
        }
        self.durable = self.durable.max(sequence);
        while self.held.front().is_some_and(|(wanted, _)| *wanted <= self.durable) {
            let (_, output) = self.held.pop_front().expect("just seen");
            self.outputs.push_back(output);
        }
    }

    /// Takes back the order to start a move that still waits for the journal. Whether there was one.
    pub(crate) fn withdraw(&mut self, move_id: MoveId) -> bool {
        let before = self.held.len();
        self.held.retain(|(_, output)| {
            !matches!(output, Output::BeginMove { id, .. } | Output::Forget { id } if *id == move_id)
        });
        self.held.len() < before
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::handle`] with [`Input::Wake`] at the latest.
    pub fn next_deadline(&self) -> Instant {
        self.wakes_at
    }

    /// When this node speaks next, or has to divide a link anew since something was said.
    fn next_answer(&self) -> Instant {
        let divides = self.news || self.division_is_stale && !self.issuers.is_empty();
        let division =
            divides.then(|| self.next_division().max(self.ticked_at + Duration::from_nanos(1)));
        let heartbeat = self.audience.next();
        division.into_iter().chain(heartbeat).fold(self.replication.next_deadline(), Instant::min)
    }

    fn next_step(&mut self) -> Instant {
        let idle = self.issuers.is_empty() && self.partners.is_empty();
        let next = self.ticked_at + if idle { LONGEST_IDLE_SLEEP } else { LONGEST_SLEEP };
        let next = next.min(self.next_answer());
        let issuers = self.issuers.values().filter_map(Issuer::next_change);
        let holders = self.holders.values().filter_map(|holder| holder.next_end(self.ticked_at));
        // What is past has been dealt with, or waits for something else than time.
        let ahead = issuers.chain(holders).filter(|at| *at > self.ticked_at);
        let next = ahead.fold(next, Instant::min);
        next.min(self.membership.next_change(self.ticked_at, next))
    }
}

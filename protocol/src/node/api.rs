//! The node's queries and checks. Each is answered by one component.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Node;
use crate::{
    arrivals::{Arrival, Phase},
    capacity::Capacity,
    departures::Departure,
    effects::Effects,
    ids::{EvacuationId, LinkId, NodeId, SiteId, VmId},
    journal,
    message::Echo,
    plan::Terms,
    preflight::{Verdict, Verdicts},
    report::{
        deadlines::Late,
        plan::Plan,
        progress::EvacuationView,
        views::{LinkView, NodeView, VmView},
    },
    selection::Selection,
    sorted::Set,
    time::Instant,
    units::BytesPerSec,
    vm::Outcome,
};

impl Node {
    /// Why declaring `source` dead would put a VM's disks at risk. Ask this before
    /// [`Command::DeclareDead`](crate::command::Command::DeclareDead), which resumes uncommitted copies: the source may
    /// have resumed its own guest before it died, and written to the disks that both hosts share.
    pub fn resume_refused(
        &self,
        source: NodeId,
        shares_disks: impl Fn(VmId) -> bool,
    ) -> Option<String> {
        self.migration().resume_refused(source, shares_disks)
    }

    /// Plans an evacuation with these terms, without starting it.
    pub fn plan(&self, now: Instant, terms: &Terms) -> Plan {
        self.report().plan(now, terms, &Selection::All)
    }

    /// As [`Self::plan`], with verdicts about the VMs of any host in place of this node's own.
    pub fn plan_with(&self, now: Instant, terms: &Terms, verdicts: &Verdicts) -> Plan {
        self.plan_selected(now, terms, &Selection::All, verdicts)
    }

    /// VMs of an active evacuation that are not expected to leave before its deadline or before their hosts lose power,
    /// in migration order.
    pub fn late_view(&self, now: Instant, id: EvacuationId) -> Vec<Late> {
        self.report().late_view(now, id)
    }

    /// All listed nodes.
    pub fn nodes_view(&self, now: Instant) -> Vec<NodeView> {
        self.report().nodes_view(now)
    }

    /// All links.
    pub fn links_view(&self, now: Instant) -> Vec<LinkView> {
        self.report().links_view(now)
    }

    /// VMs that run twice, by name, each with the hosts that report it.
    pub fn doubles_view(&self, now: Instant) -> Vec<(String, Vec<String>)> {
        self.report().doubles_view(now)
    }

    /// The last reported VMs of all hosts. An entry from a host that is unreachable, or was until just now, is left out
    /// if other hosts have since reported more about that VM.
    pub fn vms_view(&self, now: Instant) -> Vec<VmView> {
        self.report().vms_view(now)
    }

    /// All evacuations, newest last.
    pub fn evacuations_view(&self, now: Instant) -> Vec<EvacuationView> {
        self.report().evacuations_view(now)
    }

    /// Completed migrations of an evacuation, and of those that migrated VMs for it, ordered by end time.
    pub fn outcomes_view(&self, evacuation: EvacuationId) -> Vec<Outcome> {
        self.report().outcomes_view(evacuation)
    }

    /// What this host may send to the others of its site. That needs no tokens.
    pub fn rate_within_site(&self) -> crate::units::BytesPerSec {
        self.bandwidth().rate_within_site()
    }

    /// The host that stands in for a removed one of `site` when a VM returns there from the host `at`. `None` while
    /// none is reachable.
    pub fn successor(&self, now: Instant, site: &str, at: &str) -> Option<alloc::string::String> {
        let hosts = self.nodes_view(now).into_iter();
        let alive =
            hosts.filter(|it| it.site == site && it.liveness == crate::membership::Liveness::Alive);
        alive.map(|it| it.name).min_by(|one, other| (one != at, one).cmp(&(other != at, other)))
    }

    /// Tokens of a link that this node may use now.
    pub fn usable_tokens(&self, now: Instant, link: LinkId) -> u16 {
        self.bandwidth().usable_tokens(now, link)
    }

    /// The number of streams for a migration that may get the whole link: the bandwidth-delay product divided by the
    /// window assumed for one stream. From 2 to 16.
    pub fn streams(&self, now: Instant, link: LinkId) -> u16 {
        self.bandwidth().streams(now, link)
    }

    /// How long this host has been drained towards another site, if it is.
    pub fn emptied_for(&self, now: Instant) -> Option<Duration> {
        self.requests.evacuated_for(now)
    }

    /// How old the newest data about a host is; `None` if there is none.
    pub fn data_age(&self, now: Instant, node: NodeId) -> Option<Duration> {
        self.cluster.data_age(now, node)
    }

    /// The newest heartbeat of this node, as a recipient echoes it.
    pub fn newest_heartbeat(&self) -> Echo {
        self.cluster.newest_heartbeat()
    }

    /// Announces that the caller runs [`Self::checks_due`]. From then on, permanent failures are not retried.
    pub fn expect_checks(&mut self) {
        self.migration_mut().expect_checks()
    }

    /// Makes a new check of a VM due, because it has changed.
    pub fn check_again(&mut self, vm: VmId) {
        self.migration_mut().check_again(vm)
    }

    /// The VMs to check now, most urgent first, each with the destinations to ask. Empty unless this host is
    /// being evacuated.
    pub fn checks_due(&self, now: Instant) -> Vec<(VmId, Vec<NodeId>)> {
        self.migration().checks_due(now)
    }

    /// VMs of this host that are blocked because a node has reported running them, by name.
    pub fn held_by(&self, node: NodeId) -> Vec<String> {
        self.migration().held_by(node)
    }

    /// Why an operator's declaration that a node is dead is refused; `None` if it is accepted. With `whole_site` the
    /// operator confirms that the whole site is unreachable and that this is not just a partition.
    pub fn declaration_refused(
        &self,
        now: Instant,
        node: NodeId,
        whole_site: bool,
    ) -> Option<String> {
        self.migration().declaration_refused(now, node, whole_site)
    }

    /// The VMs in an evacuation's manifest that it has not migrated; `None` if this node has not seen it active.
    pub fn not_moved(&self, evacuation: EvacuationId) -> Option<Set<VmId>> {
        self.manifest().not_moved(evacuation)
    }

    /// Whether a message to `node` is worth relaying through other hosts if there is no direct path. Every
    /// connected host carries a relayed message, so this holds only for the live other end of a migration.
    pub fn may_relay_to(&self, now: Instant, node: NodeId) -> bool {
        self.cluster.may_relay_to(now, node)
    }

    /// Stops copying the cluster's state from this host's own site. For simulations that cannot hold a copy for
    /// each of thousands of hosts; such a node has no cluster-wide view and no duplicate-VM guard.
    pub fn skip_cluster_view(&mut self) {
        self.cluster.unsubscribe();
    }

    /// The number of journal writes that this node has requested, which is also the sequence number of the last.
    pub fn written(&self) -> u64 {
        self.outbox.written()
    }

    /// Why the hypervisor here does not answer, if it does not.
    pub fn hypervisor_down(&self) -> Option<&str> {
        self.host.hypervisor_down()
    }

    /// Stores the destinations' verdicts about a VM of this host. Poll for outputs afterwards.
    pub fn checked(
        &mut self,
        now: Instant,
        vm: VmId,
        verdicts: impl IntoIterator<Item = (NodeId, Verdict)>,
    ) {
        let mut fx = Effects::default();
        if self.migration_mut().record_checks(now, vm, verdicts, &mut fx) {
            self.flush(now, fx);
            self.pace.wake_at_once(now);
        }
    }

    /// This node's estimate of a link's capacity.
    pub fn estimate_of(&self, link: LinkId) -> BytesPerSec {
        self.bandwidth().capacities().get(&link).map_or(BytesPerSec(0), Capacity::value)
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.local.me
    }

    /// The nodes, sites and links of the cluster.
    pub fn directory(&self) -> &crate::Directory {
        &self.local.directory
    }

    /// Whether a guest is paused, or about to be, for a switchover that this node must complete. If the daemon stopped
    /// now, the guest would stay paused until it returned.
    pub fn sees_switchover_through(&self) -> bool {
        self.migration.departures().all().any(Departure::switches_over)
            || self.migration.arrivals().all().any(Arrival::waits_complete)
    }

    /// Whether an incoming or outgoing migration is in post-copy. Its guest cannot survive without the remaining
    /// memory.
    pub fn has_guest_ahead(&self) -> bool {
        let comes = |one: &Arrival| one.vm.policy.post_copy && one.phase == Phase::Expected;
        self.migration.departures().all().any(|one| one.ahead)
            || self.migration.arrivals().all().any(comes)
    }

    /// Outgoing migrations.
    pub fn departures(&self) -> &crate::departures::Departures {
        self.migration.departures()
    }

    /// Ends the downtime of an arrival. Call it when the guest runs, if its resume is reported only later.
    pub fn note_resumed(&mut self, now: Instant, id: crate::ids::MoveId) {
        self.migration.note_resumed(now, id);
    }

    /// Sets the guests that the hypervisor receives and does not list yet, each with its memory in bytes. Call it before
    /// each [`Input::Vms`](crate::Input::Vms).
    pub fn set_incoming(&mut self, guests: impl IntoIterator<Item = (VmId, u64)>) {
        self.migration.set_incoming(guests.into_iter());
    }

    /// The VMs that have left, and that the hypervisor is not yet known to have undefined.
    pub fn stale_definitions(&self) -> Vec<VmId> {
        self.migration.stale_definitions().collect()
    }

    /// Incoming migrations.
    pub fn arrivals(&self) -> &crate::arrivals::Arrivals {
        self.migration.arrivals()
    }

    /// The tokens that this node reports as issued for a link; zero if it is not an issuer there.
    pub fn issued(&self, link: LinkId) -> u16 {
        self.bandwidth().issuers().get(&link).map_or(0, |issuer| issuer.tokens())
    }

    /// Whether this node has tokens of a link, or may have some without a further message.
    pub fn may_hold(&self, now: Instant, link: LinkId) -> bool {
        self.bandwidth().holders().get(&link).is_some_and(|holder| holder.holds(now))
    }

    /// When its tokens of a link may next change without an input.
    pub fn tokens_change_at(&self, now: Instant, link: LinkId) -> Option<Instant> {
        self.bandwidth().holders().get(&link)?.next_end(now)
    }

    /// The records of all evacuations that this node knows.
    pub fn evacuation_records(&self) -> impl Iterator<Item = &crate::evacuation::Record> {
        self.requests.evacuations().all().map(|known| &known.record)
    }

    /// See [`crate::evacuation::Evacuations::emptying`].
    pub fn evacuation_emptying(&self, sites: &[SiteId]) -> Option<EvacuationId> {
        self.requests.evacuations().emptying(sites)
    }

    /// VMs whose commit to a node has been revoked, by name.
    pub fn not_given_to(&self, node: NodeId) -> Vec<String> {
        self.migration().names_revoked_from(node)
    }

    /// Whether this node knows an evacuation.
    pub fn knows_of(&self, evacuation: EvacuationId) -> bool {
        self.requests.evacuations().get(evacuation).is_some()
    }

    /// Whether this node knows an evacuation that nobody has cancelled.
    pub fn goes_on(&self, evacuation: EvacuationId) -> bool {
        let known = self.requests.evacuations().get(evacuation);
        known.is_some_and(|known| known.record.state == crate::evacuation::State::Active)
    }

    /// The first waiting VM in a link's order, with that link, if the VM is on this host. A VM that needs more
    /// bandwidth than is left does not count, since others go before it.
    pub fn first_waiting(&self, now: Instant) -> Option<(LinkId, crate::VmId)> {
        self.bandwidth()
            .holders()
            .keys()
            .find_map(|link| Some((*link, self.bandwidth().first_waiting(now, *link)?)))
    }

    /// The encoded journal records of all incoming migrations, and of the outgoing ones that have started.
    pub fn moves_as_written(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let begun = self.migration.departures().all().filter(|one| one.has_begun());
        let departures = begun.map(Departure::entry);
        let arrivals = self.migration.arrivals().all().map(Arrival::entry);
        let all = departures.chain(arrivals);
        all.map(|(key, value)| (journal::encode(&key), journal::encode(&value))).collect()
    }
}

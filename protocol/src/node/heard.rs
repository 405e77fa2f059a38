//! What other nodes say of themselves and of evacuations, and who has fallen silent.

use alloc::{format, sync::Arc, vec::Vec};
use core::time::Duration;

use super::{KnownInventory, Node, news::is_news};
use crate::{
    effects::Effects,
    evacuation::{Record, State},
    ids::NodeId,
    journal::{Key, Value},
    membership::{Change, Liveness, Stale},
    message::{Heartbeat, HostReport, Inventory},
    output::{NoticeKind, Output},
    planted::Bug,
    problem,
    sorted::{Map, Set},
    time::Instant,
};

/// Time between two records of how long ago evacuations started.
const KEEP_EVERY: Duration = Duration::from_secs(10);
/// The same for those that are over: their ages are for people only.
const KEEP_ALL_EVERY: Duration = Duration::from_secs(60);
/// Most VMs that one part of an inventory may hold.
pub(super) const INVENTORY_PART: usize = 100;

impl Node {
    /// Takes in a heartbeat of a node that speaks again within `every`, or as configured if that is
    /// zero. Returns whether it was new.
    pub(super) fn heard_every(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: impl Into<Arc<Heartbeat>>,
        every: Duration,
        fx: &mut Effects,
    ) -> bool {
        let heartbeat = heartbeat.into();
        let known = self.membership.peer(from);
        let before = known.map(|peer| Arc::clone(&peer.heartbeat));
        let was_alive = known.is_some_and(|peer| peer.liveness(now) == Liveness::Alive);
        let is_news =
            !was_alive || before.as_ref().is_none_or(|before| is_news(before, &heartbeat));
        self.news |= is_news;
        match self.membership.heard_every(now, from, Arc::clone(&heartbeat), every) {
            // Over seconds two clocks drift apart by as much as a queue delays.
            Ok(Some(round_trip)) if every <= self.config.heartbeat => {
                self.heard_round_trip(now, from, round_trip)
            }
            Ok(_) => {}
            // Repeats and overtaken heartbeats are what networks do.
            Err(Stale::OldNumber) if self.config.planted(Bug::TableGoesBack) => {}
            Err(Stale::OldNumber) => return false,
            Err(Stale::FormerLife) => {
                let why = "it is from an earlier incarnation of that node (if its clock is \
                     behind, set it and restart its daemon)";
                self.reject(from, why, fx);
                return false;
            }
        }
        let room = |host: &HostReport| host.takes_arrivals.then_some(host.memory_free);
        let room_before = before.as_ref().map(|before| room(&before.host));
        let room = room(&heartbeat.host);
        if room_before != Some(room)
            && let Some(site) = self.directory.site_of(from)
        {
            self.rooms.entry(site).or_default().insert(from, room);
        }
        for record in &heartbeat.evacuations {
            self.learn_evacuation(now, record, fx);
        }
        self.heard_of_groups(&heartbeat);
        self.wishes_stale |= self.stewards.announced(from, &heartbeat.tables);
        for gossip in &heartbeat.capacities {
            if let Some(capacity) = self.capacities.get_mut(&gossip.link) {
                self.news |= capacity.adopt(gossip);
            }
        }
        let me = (self.me, self.incarnation);
        for accepted in heartbeat.accepted.iter().filter(|one| one.issuer == self.me) {
            if let Some(issuer) = self.issuers.get_mut(&accepted.link) {
                let out = issuer.out(from);
                issuer.accepted(from, me, accepted);
                self.news |= issuer.out(from) != out;
            }
        }
        for table in &heartbeat.tables {
            if !self.issues(from, table.link) {
                continue;
            }
            let Some(holder) = self.holders.get_mut(&table.link) else { continue };
            let issuer = (from, heartbeat.incarnation);
            if holder.is_old(issuer, table) {
                continue;
            }
            let before = holder.usable(now);
            let taken = holder.take(now, issuer, table, me, &self.membership).is_ok();
            let usable = holder.usable(now);
            self.news |= usable != before;
            if taken && usable < before {
                // The issuer can give the difference to the next only once this is confirmed.
                fx.urgent();
                self.audience.hurry(now, from);
            }
        }
        true
    }

    /// Notes what a host's newest entry in [`Self::observed`] implies: whether its hypervisor has listed its VMs, and
    /// which evacuations its queue accounts for.
    pub(super) fn observe(
        &mut self,
        from: NodeId,
        before: Option<&Heartbeat>,
        heartbeat: &Heartbeat,
        fx: &mut Effects,
    ) {
        let before = before.filter(|before| before.incarnation == heartbeat.incarnation);
        if before.is_none() {
            self.heard_of.remove(&from);
        }
        if !heartbeat.host.hypervisor_up {
            self.manifests.went_blind(from, fx);
            if let Some(known) = self.inventories.get_mut(&from) {
                known.is_overtaken = true;
            }
        } else if before.is_none_or(|before| !before.host.hypervisor_up) {
            self.listed_in.insert(from, heartbeat.incarnation);
        }
        if !heartbeat.evacuations.is_empty() {
            let told = heartbeat.evacuations.iter().map(|record| record.id);
            let remembered = told.filter(|id| self.evacuations.get(*id).is_some());
            self.heard_of.get_or_insert_with(from, Set::new).extend(remembered);
        }
    }

    pub(super) fn learn_evacuation(&mut self, now: Instant, record: &Record, fx: &mut Effects) {
        if self.config.planted(Bug::CancelledRevived) {
            self.evacuations.forget_cancelled(record.id);
        }
        if !self.evacuations.merge(now, record) {
            return;
        }
        self.manifests.hurry();
        self.inventories_changed = true;
        let known = self.evacuations.get(record.id).map(|known| known.record.clone());
        let Some(record) = known else { return };
        fx.persist(&Key::Evacuation(record.id), &Value::Evacuation(record.clone(), now));
        fx.urgent();
        self.hurry_all(now);
        let what = match record.state {
            State::Active => "has started",
            State::Cancelled => "is cancelled: migrations in progress will finish",
            State::Aborted => "is cancelled: migrations in progress are aborted",
        };
        fx.out(Output::Notice(crate::output::Notice {
            kind: NoticeKind::Evacuation,
            vm: None,
            evacuation: Some(record.id),
            text: format!(
                "evacuation {} (requested on {}) {what}",
                record.id,
                self.directory.name(record.initiator)
            ),
        }));
        if record.state == State::Active {
            // Room and destinations are seen anew.
            self.setbacks.clear();
        }
    }

    /// Of two evacuations that bar each other's way, asked for where nobody knew of the other one, the first stands.
    fn cancel_opposite(&mut self, now: Instant, fx: &mut Effects) {
        let others_tell = |id| self.heard_of.values().any(|told| told.contains(&id));
        let Some((first, other)) = self.evacuations.opposites(now, others_tell) else { return };
        let Some(known) = self.evacuations.get(other) else { return };
        let record = Record { state: State::Cancelled, ..known.record.clone() };
        let text = problem!(
            EvacuationConflict,
            "evacuation {other} conflicts with the earlier {first}, which drains its \
             destination; if that one is wrong, run `lifeboat cancel {first}` and evacuate \
             again"
        );
        fx.notice(NoticeKind::Evacuation, text);
        self.learn_evacuation(now, &record, fx);
    }

    /// Takes in one part of a host's inventory, which was true at `as_of`.
    pub(super) fn inventoried(
        &mut self,
        as_of: Instant,
        from: NodeId,
        inventory: Arc<Inventory>,
        fx: &mut Effects,
    ) {
        if inventory.vms.len() > INVENTORY_PART || inventory.part >= inventory.parts {
            return self.reject(from, "its inventory has inconsistent part numbers", fx);
        }
        // It may tell what its hypervisor said before it fell silent.
        let is_blind =
            self.observed().peer(from).is_some_and(|peer| !peer.heartbeat.host.hypervisor_up);
        let known = self.inventories.entry(from).or_default();
        let newer = (inventory.incarnation, inventory.version);
        if newer < (known.incarnation, known.version) {
            return;
        }
        if newer > (known.incarnation, known.version) {
            *known = KnownInventory {
                incarnation: inventory.incarnation,
                version: inventory.version,
                parts: Map::new(),
                ..core::mem::take(known)
            };
        }
        known.parts.insert(inventory.part, Arc::clone(&inventory));
        if known.parts.len() == usize::from(inventory.parts) {
            known.complete(as_of);
            known.is_overtaken = is_blind;
            self.inventories_changed = true;
        }
        for (evacuation, outcome) in &inventory.outcomes {
            // Each is told again and again.
            let is_known = self.outcomes.get(&(*evacuation, outcome.vm)) == Some(outcome);
            if !is_known && self.evacuations.get(*evacuation).is_some() {
                self.told_outcome(from, *evacuation, outcome.clone(), fx);
            }
        }
    }

    /// Keeps up in the journal how long ago evacuations started, so that deadlines do not begin anew
    /// when all daemons restart; erases what is not remembered any more; ends one of two that bar each other.
    pub(super) fn keep_evacuations(&mut self, now: Instant, fx: &mut Effects) {
        for id in self.evacuations.forgotten() {
            fx.erase(&Key::Evacuation(id));
            self.manifests.forget(id, fx);
            for (_, heard_of) in self.heard_of.iter_mut() {
                heard_of.remove(&id);
            }
            let of = self.outcomes.keys().filter(|(evacuation, _)| *evacuation == id).copied();
            for (evacuation, vm) in of.collect::<Vec<_>>() {
                fx.erase(&Key::Outcome(evacuation, vm));
                self.outcomes.remove(&(evacuation, vm));
            }
            self.departures.kept.retain(|kept, evacuation| {
                let remembered = *evacuation != id;
                if !remembered {
                    fx.erase(&Key::Kept(*kept));
                }
                remembered
            });
        }
        self.cancel_opposite(now, fx);
        if now.since(self.evacuations_kept_at) < KEEP_EVERY {
            return;
        }
        self.evacuations_kept_at = now;
        let all = now.since(self.all_kept_at) >= KEEP_ALL_EVERY;
        if all {
            self.all_kept_at = now;
        }
        for record in self.evacuations.records(now, all) {
            fx.persist(&Key::Evacuation(record.id), &Value::Evacuation(record, now));
        }
    }

    /// Sees whose standing has changed.
    pub(super) fn watch_members(&mut self, now: Instant, fx: &mut Effects) {
        for Change { node, now: liveness, .. } in self.membership.changed(now) {
            if matches!(liveness, Liveness::Dead | Liveness::Left) {
                self.forget_stray(node);
            }
            // The silence of those who have no reason to speak to this node is no news.
            if liveness == Liveness::Dead && self.expects(node) {
                // It may have been the only one that took what had stood still elsewhere.
                for vm in self.setbacks.keys().copied().collect::<Vec<_>>() {
                    self.blame_no_destination(now, vm);
                }
            }
        }
        for Change { node, before, now: liveness } in self.replication.changed_members(now) {
            if liveness == Liveness::Dead && !self.membership.is_up(now, node) {
                self.stewards.announced(node, &[]);
            }
            self.inventories_changed = true;
            let name = self.directory.name(node);
            let text = match liveness {
                Liveness::Alive if before == Some(Liveness::Suspected) => continue,
                Liveness::Alive => format!("{name} is alive"),
                Liveness::Suspected => continue,
                Liveness::Dead => {
                    problem!(HostUnreachable, "{name} is unreachable; run `lifeboat doctor` there")
                }
                Liveness::Left => format!("the daemon on {name} has stopped"),
                Liveness::Unseen => continue,
            };
            fx.notice(NoticeKind::Member, text);
        }
    }
}

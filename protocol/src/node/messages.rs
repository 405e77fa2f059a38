//! Routes the parts of other hosts' messages to the components.

use alloc::{
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use core::time::Duration;

use super::Node;
use crate::{
    amendment::{self, is_amendment},
    arrivals::Arrival,
    cluster::{
        agreement::details::{is_enquiry, validate_enquiry},
        replication::{HostStatus, Replicated, Update, is_batch, validate_batch},
    },
    compat::{
        ownership::frame::{check_message, is_ownership},
        wire_13::take_extension,
    },
    effects::Effects,
    ids::NodeId,
    membership::Stale,
    message::{
        Addressed, Heartbeat,
        frame::{Extension, Frame, InventoryPart},
    },
    permits::frame::{self as permits, is_permits},
    texts::Rejection,
    time::{Instant, milliseconds},
    wire,
};

/// Longest announced heartbeat interval that is accepted.
const LONGEST_INTERVAL: Duration = Duration::from_secs(30);

impl Node {
    /// For fuzzing: decodes any message that a node sends.
    ///
    /// # Errors
    /// Why a receiver would reject it as malformed.
    #[doc(hidden)]
    pub fn validate_message(bytes: &[u8]) -> Result<(), String> {
        if is_batch(bytes) {
            return validate_batch(bytes);
        }
        if is_amendment(bytes) {
            return amendment::Frame::read(bytes).map(drop);
        }
        if is_ownership(bytes) {
            return check_message(bytes).map_err(|error| error.to_string());
        }
        if is_permits(bytes) {
            return permits::check_message(bytes).map_err(|error| error.to_string());
        }
        if is_enquiry(bytes) {
            return validate_enquiry(bytes);
        }
        wire::decode::<Frame>(bytes).map(drop).map_err(|error| error.to_string())
    }

    /// Returns whether the message may change whom this host sends heartbeats to. Most that a steward gets do not.
    pub(super) fn received(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> bool {
        if is_batch(bytes) {
            self.batch(now, from, bytes, fx);
            self.requests.offer_amendments(now, from, fx);
            self.ownership_mut().offer(now, from, fx);
            self.permits_mut().offer_summary(now, from, fx);
            return true;
        }
        if is_ownership(bytes) {
            self.review_owners(now, fx);
            let received = match self.awaits_conversion() {
                true => check_message(bytes),
                false => self.ownership_mut().receive(now, from, bytes, fx),
            };
            if let Err(error) = received {
                self.local.reject(from, Rejection::Malformed { error: &error.to_string() }, fx);
            }
            self.review_owners(now, fx);
            return false;
        }
        if is_permits(bytes) {
            if let Err(error) = self.receive_permits(now, from, bytes, fx) {
                self.local.reject(from, Rejection::Malformed { error: &error.to_string() }, fx);
            }
            return false;
        }
        if is_amendment(bytes) {
            match amendment::Frame::read(bytes) {
                Ok(frame) => self.requests.receive(now, from, frame, fx),
                Err(error) => self.local.reject(from, Rejection::Malformed { error: &error }, fx),
            }
            return true;
        }
        if is_enquiry(bytes) {
            if let Err(error) = self.cluster.receive_enquiry(from, bytes, fx) {
                self.local.reject(from, Rejection::Malformed { error: &error }, fx);
            }
            return false;
        }
        match wire::decode::<Frame>(bytes) {
            Err(error) => {
                self.local.reject(from, Rejection::Malformed { error: &error.to_string() }, fx)
            }
            Ok(Frame::Heartbeat(heartbeat)) => self.unaddressed(now, from, heartbeat, fx),
            Ok(Frame::Inventory(part)) => {
                self.inventory_part(now, from, &Arc::new(part.into()), fx)
            }
            Ok(Frame::Direct(direct)) => {
                fx.reschedule_if(true);
                self.migration_mut().receive(now, from, direct, fx);
            }
            Ok(Frame::ReserveRestart(id, evacuation, vm)) => {
                fx.reschedule_if(true);
                let mut asked = Arrival::asked_for(now, id, evacuation, vm, None);
                asked.boots = true;
                self.migration_mut().reserve(now, from, asked, fx);
            }
            Ok(Frame::Declined(declined)) => {
                self.migration_mut().receive_declined(now, from, declined)
            }
            Ok(Frame::Addressed(mut message)) => {
                let extension = take_extension(&mut message.heartbeat);
                return self.addressed(now, from, message, extension, fx);
            }
            Ok(Frame::Extended(message, extension)) => {
                return self.addressed(now, from, message, extension, fx);
            }
        }
        true
    }

    /// The newest wire version that a host's daemon supports, whichever version its messages travel in.
    ///
    /// `None` until a heartbeat or status of the host has arrived. An unreachable host keeps its last value.
    pub fn wire_version(&self, node: NodeId) -> Option<u8> {
        self.cluster.wire_version(node)
    }

    /// Takes a heartbeat in its released form.
    pub(super) fn unaddressed(
        &mut self,
        now: Instant,
        from: NodeId,
        mut heartbeat: Heartbeat,
        fx: &mut Effects,
    ) {
        let extension = take_extension(&mut heartbeat);
        self.heartbeat(now, from, &Arc::new(heartbeat), extension, Duration::ZERO, fx);
    }

    /// Returns the same as [`Self::received`].
    fn addressed(
        &mut self,
        now: Instant,
        from: NodeId,
        message: Addressed,
        extension: Extension,
        fx: &mut Effects,
    ) -> bool {
        let changes_peers = !message.advice.is_empty() || !message.heartbeat.tables.is_empty();
        let interval = |ms: u32| Duration::from_millis(ms.into()).min(LONGEST_INTERVAL);
        let known =
            self.cluster.membership().up_peer(now, from).map(|peer| peer.heartbeat.incarnation);
        let is_back = known != Some(message.heartbeat.incarnation);
        let (heartbeat, every) = (Arc::new(message.heartbeat), interval(message.every_ms));
        if !self.heartbeat(now, from, &heartbeat, extension, every, fx) {
            return changes_peers;
        }
        let wanted = interval(message.wanted_ms).max(self.local.config.busy_heartbeat);
        self.cluster.subscribed(now, from, Some(wanted).filter(|_| message.wanted_ms > 0), is_back);
        let mut bandwidth = self.bandwidth_mut();
        bandwidth.note_substitutes(now, from, &message.leads);
        for advice in message.advice {
            bandwidth.take_assignment(now, from, advice, fx);
        }
        for division in message.divisions {
            bandwidth.take_allocation(now, from, division, fx);
        }
        changes_peers
    }

    /// Returns whether the heartbeat is new.
    fn heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: &Arc<Heartbeat>,
        extension: Extension,
        every: Duration,
        fx: &mut Effects,
    ) -> bool {
        let received = match self.cluster.receive_heartbeat(now, from, heartbeat, &extension, every)
        {
            Ok(received) => received,
            Err(Stale::OldNumber) => return false,
            Err(Stale::FormerLife) => {
                self.local.reject(from, Rejection::EarlierIncarnation, fx);
                return false;
            }
        };
        fx.reschedule_if(received.is_news);
        if let Some(round_trip) = received.round_trip {
            self.bandwidth_mut().note_round_trip(now, from, round_trip);
        }
        for record in &heartbeat.evacuations {
            self.requests.merge(now, record, fx);
        }
        self.scheduler_mut().note_started_groups(heartbeat);
        self.bandwidth_mut().take_demand(from, extension.demand, fx);
        self.bandwidth_mut().take_heartbeat(now, from, heartbeat, fx);
        self.apply(now, fx);
        true
    }

    fn batch(&mut self, now: Instant, from: NodeId, bytes: &[u8], fx: &mut Effects) {
        let updates = match self.cluster.receive_batch(now, from, bytes, fx) {
            Ok(updates) => updates,
            Err(error) => {
                return self.local.reject(from, Rejection::Malformed { error: &error }, fx);
            }
        };
        self.take_updates(now, updates, fx);
    }

    pub(super) fn take_updates(&mut self, now: Instant, updates: Vec<Update>, fx: &mut Effects) {
        for Update { host, written_at, report } in updates {
            let (status, version, round_trips, supply) = match report {
                Replicated::Inventory(part) => {
                    self.inventory_part(written_at, host, &Arc::new(part), fx);
                    continue;
                }
                Replicated::Status(status, version, trips) => (status, version, trips, None),
                Replicated::Supplied(status, version, trips, it) => {
                    (status, version, trips, Some(it))
                }
            };
            self.bandwidth_mut().take_round_trips(round_trips);
            self.cluster.note_supply(host, supply);
            let version = (status.heartbeat.incarnation, version);
            self.status(now, written_at, host, *status, fx);
            // An unchanged inventory is not sent again: the status confirms it.
            for part in self.inventory().parts_of_version(host, version) {
                self.inventory_part(written_at, host, &part, fx);
            }
        }
    }

    pub(crate) fn status(
        &mut self,
        now: Instant,
        written_at: Instant,
        host: NodeId,
        report: HostStatus,
        fx: &mut Effects,
    ) {
        let status = &report.heartbeat;
        // A cancelled evacuation empties the queue too, so both must be learnt together.
        for mut record in status.evacuations.iter().cloned() {
            record.age_ms = record.age_ms.saturating_add(milliseconds(now.since(written_at)));
            self.requests.merge(now, &record, fx);
        }
        self.scheduler_mut().note_started_groups(status);
        let before = self.cluster.observed().peer(host).map(|peer| &peer.heartbeat);
        let was_up = before
            .filter(|it| it.incarnation == status.incarnation)
            .map(|it| it.host.hypervisor_up);
        self.requests.note_known(host, status, was_up.is_none());
        if status.host.takes_arrivals {
            self.requests.set_switched_off(host, false);
        }
        if !status.host.hypervisor_up {
            self.manifest.hypervisor_is_down(host, fx);
            self.inventory_mut().hypervisor_is_down(host);
        } else if was_up != Some(true) {
            self.inventory_mut().hypervisor_is_up(host, status.incarnation);
        }
        self.cluster.note_status(now, written_at, host, report);
    }

    pub(super) fn inventory_part(
        &mut self,
        as_of: Instant,
        from: NodeId,
        part: &Arc<InventoryPart>,
        fx: &mut Effects,
    ) {
        if self.inventory_mut().store_part(as_of, from, part, fx) {
            for fact in &part.facts {
                self.requests.merge_fact(from, fact, fx);
            }
        }
    }
}

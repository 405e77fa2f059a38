//! The source's end of each VM's way: from its reservation to the word that it runs elsewhere.
//!
//! Invariants:
//! - *gone is gone*: [`SourceGone`] is said for an attempt only after this host's hypervisor showed that
//!   nothing of the VM can run here any more, and then for ever, unless a person's word takes it back or the
//!   destination declines it;
//! - *kept is kept*: an attempt of which [`SourceKept`] was said is never said to be gone;
//! - *a lost answer is unknown*: no outcome is concluded from a return code or from silence, only
//!   from what a hypervisor shows.
//!
//! Together with [`crate::arrivals`], which resumes a copy only on `SourceGone` of that very
//! attempt, this is why a VM never runs twice. [`step`], `seen` and `waits` hold the transitions.
//!
//! [`SourceGone`]: crate::message::Direct::SourceGone
//! [`SourceKept`]: crate::message::Direct::SourceKept

mod disks;
mod foresee;
mod meter;
pub(crate) mod patience;
mod pause_limit;
mod post_copy;
pub(crate) mod restart;
mod seen;
pub(crate) mod stall;
pub(crate) mod step;
mod usage;
mod waits;

use alloc::string::String;
use core::time::Duration;

pub(crate) use self::post_copy::Remedy;
pub use self::stall::DESTINATION_STARTS_WITHIN;
use self::{meter::Meter, patience::Patience};
use crate::{
    ids::{EvacuationId, LinkId, MoveId, NodeId, VmId},
    journal::{Decided, DepartureRecord},
    message::{Stage, VmState},
    output::Guest,
    pause::Pause,
    sorted::Map,
    time::Instant,
    tuning::{Constant, Name, Tuning},
    units::{BytesPerSec, scaled},
    vm::{Copy, Progress, Vm},
};

/// Part of a VM, one of so many, that counts as if it had been sent and not compressed. With more of them the next VM is
/// begun seconds too early, since this one seems to be over soon; with fewer too late, where guests compress well.
const COUNTS_WHOLE: u64 = 8;
/// Time for the local part of a start, while less flows than the link has room for: sockets and processes.
/// With less a stream that gains speed is taken for a full link; with more a full link is found later.
pub(crate) const LOCAL_START: Constant<Duration> = Name::LocalStart.of(Duration::from_millis(500));
/// Round trips until a stream has its full speed: three to open it, and eight doublings from TCP's
/// first window of ten segments to some MiB. Less and more do what they do for [`LOCAL_START`].
pub(crate) const RAMP_ROUND_TRIPS: Constant<u32> = Name::RampRoundTrips.of(11);

/// How far a departure is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Phase {
    /// A shut-off VM's definition is being read.
    Reading,
    /// The destination has been asked.
    Reserving {
        /// When it was last asked.
        asked_at: Instant,
        /// When it was first asked.
        since: Instant,
        /// Whether it has said that it makes ready.
        preparing: bool,
    },
    /// The destination has set room aside; the carrier's streams are open.
    Reserved,
    /// The hypervisor has been told to start.
    Beginning {
        /// When.
        since: Instant,
        /// When the hypervisor was last asked whether it has.
        looked_at: Instant,
    },
    /// Memory is being copied.
    Moving,
    /// The guest is paused for the switchover.
    Switching,
    /// Something ended or broke: both ends look at what they really have.
    Deciding {
        /// Since when.
        since: Instant,
        /// When the hypervisor was last asked.
        looked_at: Instant,
        /// What the destination last said that it has.
        there: Option<Copy>,
        /// What happened, for people.
        reason: String,
    },
    /// Nothing of the VM can run here; the destination is told until it answers.
    Gone {
        /// When it was last told.
        told_at: Instant,
        /// Since when.
        since: Instant,
    },
    /// The VM stays here; the destination is told until it answers.
    Kept {
        /// When it was last told.
        told_at: Instant,
        /// Since when.
        since: Instant,
    },
}

/// One VM on its way out.
#[derive(Debug, Clone, Hash)]
pub struct Departure {
    /// The attempt.
    pub id: MoveId,
    /// Its destination.
    pub to: NodeId,
    /// The link that it takes.
    pub link: LinkId,
    /// The evacuation that moves it.
    pub evacuation: EvacuationId,
    /// The VM as it was when the attempt began.
    pub vm: Vm,
    /// How far it is.
    pub phase: Phase,
    /// How far the copying is.
    pub progress: Progress,
    /// Start of the copying, in milliseconds after the start of the evacuation.
    pub start_ms: u64,
    /// Attempts so far, this one included.
    pub attempts: u32,
    pub(crate) definition: Option<String>,
    pub(crate) decided: Decided,
    pub(crate) paused_at: Option<Instant>,
    /// When the move was last given up, or closed, while its guest was paused.
    pub(crate) let_go_at: Option<Instant>,
    /// What the carrier was told of the guest.
    pub(crate) guest: Option<Guest>,
    /// Whether its guest's pause was seen to begin, so that its length is known.
    pub(crate) pause_seen: bool,
    pub(crate) ran_on: bool,
    pub(crate) giving_up: Option<GivingUp>,
    /// The error with which the hypervisor ended the migration.
    pub(crate) error: Option<String>,
    pub(crate) renewed_at: Instant,
    /// When hypervisor or carrier last said anything of it.
    pub(crate) heard_at: Instant,
    pub(crate) usage: usage::Usage,
    /// What compression has kept off the wire.
    pub(crate) bytes_saved: u64,
    pub(crate) meter: Meter,
    /// Its part of its host's share, against those of the others; zero before that was first said.
    pub weight: u16,
    pub(crate) escalated: u8,
    /// How long it has been given to converge.
    pub(crate) patience: Patience,
    /// Whether it has less of the link than its guest needs to converge, since others come first.
    pub(crate) on_leftovers: bool,
    /// When the hypervisor was told to start; before that, when it was decided to move the VM.
    pub(crate) began_at: Instant,
    /// When the present pass over memory began, as far as that was noticed.
    pub(crate) pass_began: Instant,
    /// Bytes that the guest is likely to have rewritten in this pass, where the hypervisor does not count
    /// them.
    pub(crate) rewritten: u64,
    /// What the hypervisor sent between the last two words of its progress, bytes per second; zero while unknown.
    pub(crate) rate: BytesPerSec,
    /// When the last word of its progress came.
    pub(crate) progressed_at: Instant,
    /// When it was last known how much is left, from its hypervisor or from what its carrier sent.
    pub(crate) left_at: Instant,
    /// When its first bytes flowed, once that is known.
    pub(crate) flows_since: Option<Instant>,
    /// Since when it has been worth while to give it up for another link, and when it last was.
    pub(crate) slow: Option<(Instant, Instant)>,
    /// Whether it had no share of the link at some time before that.
    pub(crate) was_passed_over: bool,
    /// Whether it waits while its guest runs, and leaves the link to others: its destination is silent, or
    /// its hypervisor says nothing of it or does not begin.
    pub(crate) held: bool,
    /// Whether its bytes may flow while its outcome is open: nobody said that the migration is over.
    pub(crate) may_flow: bool,
    /// Whether the process of the guest, which stood still, has exited.
    pub(crate) exited: bool,
    /// Whether the destination has said that the copy there is complete.
    pub(crate) complete_there: bool,
    /// Whether people have been told that it waits for a silent destination.
    pub(crate) told_waits: bool,
    /// Whether the destination has said, after the commit, that the copy is not there any more.
    pub(crate) lost_there: bool,
    /// How long its guest will stand still.
    pub(crate) pause: Pause,
    /// When anything of it was last seen to flow, or it might not flow.
    pub(crate) flowed_at: Instant,
    /// The most that it can make use of, where that is less than its streams and interfaces carry.
    pub(crate) limit: Option<BytesPerSec>,
    /// Whether people have been told that it stands still.
    pub(crate) stall_reported: bool,
    /// Whether people were told that somebody else was moving it.
    pub(crate) told_foreign: bool,
    /// Whether nothing of it runs here and a complete copy waits there, and the guest may have
    /// run on here after that was made.
    pub(crate) orphaned: bool,
    /// What this attempt does for its guest, since that has outrun an earlier one.
    pub(crate) remedy: Remedy,
    /// Whether its guest runs at its destination while its memory follows.
    pub(crate) ahead: bool,
    /// Whether the way between the two is closed for good.
    pub(crate) closed: bool,
    /// Whether a part of a guest that has ended may still be here.
    pub(crate) has_half: bool,
    /// Whether it leaves the link to others, since it does not converge and nothing more is allowed.
    pub(crate) yields: bool,
    /// Third hosts that say that they run the VM.
    pub(crate) claimed_by: alloc::vec::Vec<NodeId>,
    /// How often in a row the hypervisor has listed it as running since it is gone.
    pub(crate) listed_again: u8,
    pub(crate) restart: Option<restart::Restart>,
    /// Whether the destination has reserved room, while its seat has yet to follow.
    pub(crate) awaits_seat: bool,
    /// The destination's `Settled` and when it came, while the permit has yet to follow.
    pub(crate) confirmed: Option<(Option<u64>, u64, Instant)>,
}

/// Why a move under way is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum GivingUp {
    /// Its evacuation was, by somebody.
    Asked,
    /// Its destination was not heard.
    Silence,
    /// Nothing of it flowed.
    Stalled,
    /// Its link is so slow that it is out sooner by another one.
    SlowLink,
    /// Its guest stood still for too long.
    PausedTooLong,
    /// Its guest writes faster than it is sent: the next attempt does this about it.
    Outruns(Remedy),
    /// It would miss its deadline, its VM is to restart, or its host shuts down.
    Late,
    /// The destination has refused to renew its reservation.
    ReservationLost,
}

/// Time within which a hypervisor begins, as a rule, once it is told to. One that takes longer, or a
/// journal that does not take the intent, must not keep the link from others.
const BEGINS_LATE: Duration = Duration::from_secs(5);

/// Bytes that a guest has rewritten after some time: at its rate, bytes per second, and no more than there is to rewrite.
fn rewritten(vm: &Vm, dirty_rate: u64, time: Duration) -> u64 {
    let set = if vm.working_set == 0 { vm.memory } else { vm.working_set.min(vm.memory) };
    BytesPerSec(dirty_rate).bytes_in(time).min(set)
}

impl Departure {
    /// Its stage in the schedule; `None` while it is held, and once it takes nothing from the link any
    /// more. What may still flow gets what a switchover needs: a hypervisor that waits for its last
    /// bytes to flow does not answer, so that without tokens the outcome would stay open for ever.
    pub fn stage(&self) -> Option<Stage> {
        let stage = match self.phase {
            Phase::Reading | Phase::Beginning { .. } | Phase::Moving if self.held => None,
            Phase::Deciding { .. } if self.may_flow => Some(Stage::Switching),
            // A post-copy whose streams are closed sends nothing, however long its outcome stays open.
            Phase::Deciding { .. } if self.ahead && !self.closed => Some(Stage::Switching),
            Phase::Reading | Phase::Reserving { .. } => Some(Stage::Queued),
            Phase::Reserved => Some(Stage::Reserved),
            // Its guest waits for what is missing.
            Phase::Moving if self.ahead => Some(Stage::Switching),
            Phase::Beginning { .. } | Phase::Moving => Some(Stage::Moving),
            Phase::Switching => Some(Stage::Switching),
            Phase::Deciding { .. } | Phase::Gone { .. } | Phase::Kept { .. } => None,
        };
        self.restart_stage(stage?)
    }

    /// Its state for people. A decision that takes longer than two seconds is called unknown.
    pub fn state(&self, now: Instant) -> VmState {
        match self.phase {
            Phase::Reading | Phase::Reserving { .. } => VmState::Queued,
            Phase::Reserved if self.is_restart() => VmState::Moving,
            Phase::Reserved => VmState::Reserved,
            Phase::Beginning { .. } | Phase::Moving => VmState::Moving,
            Phase::Switching => VmState::Switching,
            Phase::Deciding { since, .. } if now.since(since).as_secs() < 2 => VmState::Switching,
            Phase::Deciding { .. } => VmState::Unknown,
            Phase::Gone { .. } => VmState::Committing,
            Phase::Kept { .. } => VmState::Failed,
        }
    }

    /// How long its guest may stand still while the last pages are sent, in milliseconds.
    pub fn last_pages_ms(&self) -> u64 {
        let policy = &self.vm.policy;
        let escalated = if self.escalated > 0 { policy.max_downtime_escalated_ms } else { 0 };
        self.pause.for_last_pages(escalated.max(policy.max_downtime_ms))
    }

    /// Whether its guest stands still for its switchover, as far as is known.
    pub fn guest_is_paused(&self) -> bool {
        let open = matches!(self.phase, Phase::Switching | Phase::Deciding { .. });
        open && self.paused_at.is_some() && !self.ran_on
    }

    /// Whether its guest was found not to converge, and is allowed more for that.
    pub fn is_escalated(&self) -> bool {
        self.escalated > 0
    }

    /// Whether its guest is paused for its switchover, or may be any moment, and this daemon has to end it.
    pub(crate) fn switches_over(&self) -> bool {
        match self.phase {
            Phase::Beginning { .. } | Phase::Moving if self.is_restart() => !self.held,
            Phase::Moving => self.ahead || !self.held && self.guest == Some(Guest::MayPause),
            Phase::Switching | Phase::Deciding { .. } | Phase::Gone { .. } => !self.offline(),
            _ => false,
        }
    }

    /// Whether the hypervisor may have locked its guest for a live migration, so that nothing can shut that down.
    pub fn holds_guest(&self) -> bool {
        let is_open = !matches!(self.phase, Phase::Gone { .. } | Phase::Kept { .. });
        self.begun()
            && is_open
            && !self.is_restart()
            && self.vm.state != crate::vm::RunState::ShutOff
    }

    /// Whether nothing of the VM could run here any more.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.phase, Phase::Gone { .. })
    }

    /// Whether the migration was handed to the hypervisor.
    pub fn begun(&self) -> bool {
        !matches!(self.phase, Phase::Reading | Phase::Reserving { .. } | Phase::Reserved)
    }

    /// Whether the destination has set room aside, and nothing more has been done.
    pub(crate) fn is_only_reserved(&self) -> bool {
        self.phase == Phase::Reserved
    }

    /// Whether the migration was ever handed to the hypervisor, also if it has been given up since.
    pub(crate) fn has_begun(&self) -> bool {
        let given_up = matches!(self.phase, Phase::Kept { .. });
        if given_up { self.decided != Decided::Open } else { self.begun() }
    }

    /// Whether its streams are still gaining speed, so that less flows than the link has room for.
    pub(crate) fn gains_speed(&self, now: Instant, tuning: Tuning, round_trip: Duration) -> bool {
        let ramp = tuning.of(LOCAL_START) + round_trip * tuning.of(RAMP_ROUND_TRIPS);
        self.is_moving() && now.since(self.began_at) < ramp
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.phase == Phase::Moving
    }

    /// Holds it, or lets it go on. A guest must not be paused for a destination that cannot resume it; one
    /// that is paused already needs its last bytes to flow. Whether that is news.
    pub(crate) fn hold(&mut self, now: Instant, destination_alive: bool) -> bool {
        let held = match self.phase {
            // What its hypervisor says nothing of must not keep the link from others.
            Phase::Reading => now.since(self.began_at) > BEGINS_LATE,
            Phase::Beginning { since, .. } => {
                !destination_alive || now.since(since) > BEGINS_LATE && !self.offline()
            }
            Phase::Moving => !destination_alive && !self.ahead,
            _ => false,
        };
        if self.held && !held && self.is_copying() {
            if now.since(self.flowed_at) >= stall::STALLED_AFTER {
                self.patience.begin_anew(self.progress.pass);
            }
            // Its destination is back, and it has time to flow.
            (self.flowed_at, self.stall_reported) = (now, false);
        }
        core::mem::replace(&mut self.held, held) != held
    }

    /// Takes in how far the copying is.
    pub(crate) fn progressed(&mut self, now: Instant, tuning: Tuning, progress: Progress) {
        if progress.pass != self.progress.pass {
            self.pass_began = now;
        }
        self.meter.progressed(&self.progress, &progress);
        self.carried(now, progress.wire);
        let (before, since) = (self.progress.sent, now.since(self.progressed_at));
        // What the carriers say to each other is no progress: the hypervisor's own count is.
        // Nor is what its guest rewrites.
        let counted = |one: &Progress| (one.sent, one.pass);
        if counted(&progress) != counted(&self.progress)
            || progress.remaining < self.progress.remaining
        {
            if now.since(self.flowed_at) >= stall::STALLED_AFTER {
                self.patience.begin_anew(progress.pass);
            } else {
                let passes = progress.pass.saturating_sub(self.progress.pass);
                let is_limited = self.on_leftovers || self.held;
                match passes {
                    _ if is_limited => self.patience.made_on_leftovers(passes),
                    0 => {}
                    _ => self.patience.pass_begins(tuning, passes, progress.remaining),
                }
                if progress.pass > 1 && !is_limited {
                    self.patience.flowed(since);
                }
            }
            self.flowed_at = now;
        }
        if before > 0 && !since.is_zero() {
            self.rate = BytesPerSec::measured(progress.sent.saturating_sub(before), since);
            if self.rate.0 > 0 && self.flows_since.is_none() {
                // The first bytes flowed before they were first told of.
                let told = self.progressed_at.since(self.began_at);
                let unnoticed = self.rate.time_for(before).min(told);
                self.flows_since = Some(self.began_at + (told - unnoticed));
            }
        }
        (self.progressed_at, self.left_at) = (now, now);
        self.progress = Progress { wire: self.progress.wire, ..progress };
        self.rewritten = match progress.rewritten_counted {
            true => 0,
            false => rewritten(&self.vm, progress.dirty_rate, now.since(self.pass_began)),
        };
    }

    /// The carrier has put so many bytes on the wire. Of a paused guest the hypervisor has nothing left to send
    /// at some time, or says nothing, while its last pages still flow.
    /// What flows slowly then adds up until it shows.
    pub(crate) fn carried(&mut self, now: Instant, wire: u64) {
        // One count of the carrier may have come in before another that was made earlier.
        let more = wire.saturating_sub(self.progress.wire);
        let shows = more >= stall::LEAST_PROGRESS_BYTES;
        if shows || !self.guest_is_paused() {
            self.progress.wire += more;
        }
        if shows && self.paused_at.is_some() {
            self.flowed_at = now;
        }
    }

    /// From the order to start until the first bytes flowed, once that is known. What waited for a share
    /// meanwhile does not say how long it takes to set a move up.
    pub(crate) fn setup(&self) -> Option<Duration> {
        let first = self.flows_since.filter(|_| !self.was_passed_over);
        first.map(|first| first.since(self.began_at))
    }

    /// Bytes still to be sent, as last told.
    pub fn remaining(&self) -> u64 {
        match self.phase {
            Phase::Moving if self.progress.sent > 0 => {
                self.progress.remaining.saturating_add(self.rewritten)
            }
            Phase::Switching if self.progress.sent > 0 => self.progress.remaining,
            Phase::Deciding { .. } if self.may_flow && self.guest_is_paused() => {
                self.progress.remaining
            }
            Phase::Deciding { .. } | Phase::Gone { .. } => 0,
            _ => self.vm.bytes(),
        }
    }

    /// The same with what its guest has probably rewritten while nothing of that is measured yet: in the first pass.
    pub(crate) fn foreseen(&self) -> u64 {
        let Progress { sent, dirty_rate, rewritten_counted, .. } = self.progress;
        let is_known = sent == 0 || dirty_rate > 0 || rewritten_counted;
        let time = self.progressed_at.since(self.pass_began);
        match self.phase {
            Phase::Moving if !is_known => {
                self.remaining().saturating_add(rewritten(&self.vm, self.vm.rewrites(), time))
            }
            _ => self.remaining(),
        }
    }

    /// What becomes of so many bytes of memory on the wire, if the rest shrinks as what was sent so far did, and a part
    /// besides that did not shrink at all: the first pages of a guest are mostly empty.
    pub(crate) fn on_the_wire(&self, bytes: u64) -> u64 {
        let Progress { sent, wire, .. } = self.progress;
        let besides = self.vm.bytes() / COUNTS_WHOLE;
        let is_less = (1..sent).contains(&wire);
        if is_less { scaled(bytes, wire + besides, sent + besides) } else { bytes }
    }

    /// Bytes put on the wire, or what the hypervisor sent where no carrier counts them.
    pub(crate) fn bytes_sent(&self) -> u64 {
        if self.progress.wire > 0 { self.progress.wire } else { self.progress.sent }
    }

    /// Whether a definition is all that moves.
    pub(crate) fn offline(&self) -> bool {
        self.vm.is_only_definition()
    }

    pub(crate) fn record(&self) -> DepartureRecord {
        DepartureRecord {
            to: self.to,
            link: self.link,
            evacuation: self.evacuation,
            vm: self.vm.clone(),
            decided: self.decided,
            start_ms: self.start_ms,
            attempts: self.attempts,
            claimed_by: self.claimed_by.clone(),
            post_copy: self.is_post_copy(),
            ahead: self.ahead,
        }
    }
}

/// A peer asked about an attempt, and the hypervisor has been asked in turn.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Asked {
    pub(crate) id: MoveId,
    pub(crate) from: NodeId,
    /// Whether the VM was shut off.
    pub(crate) offline: bool,
}

/// All VMs on their way out of this host.
#[derive(Debug, Clone, Default, Hash)]
pub struct Departures {
    all: Map<VmId, Departure>,
    /// Destinations that asked about attempts which this life knows nothing of.
    pub(crate) asked: Map<VmId, Asked>,
    /// Attempts that came to nothing, with their evacuations, and of which their destinations have not said that
    /// they have nothing left: to these it is said whenever they ask, whatever has become of the VM since.
    pub(crate) kept: Map<MoveId, EvacuationId>,
}

impl Departures {
    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Departure> {
        self.all.values()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The departure of a VM.
    pub fn get(&self, vm: VmId) -> Option<&Departure> {
        self.all.get(&vm)
    }

    pub(crate) fn get_mut(&mut self, vm: VmId) -> Option<&mut Departure> {
        self.all.get_mut(&vm)
    }

    pub(crate) fn by_id(&mut self, id: MoveId) -> Option<&mut Departure> {
        self.all.get_mut(&id.vm).filter(|departure| departure.id == id)
    }

    pub(crate) fn insert(&mut self, departure: Departure) {
        self.all.insert(departure.id.vm, departure);
    }

    pub(crate) fn remove(&mut self, vm: VmId) -> Option<Departure> {
        self.all.remove(&vm)
    }

    pub(crate) fn vms(&self) -> alloc::vec::Vec<VmId> {
        self.all.keys().copied().collect()
    }
}

/// What is said to one that asks about an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Nothing of the VM can run at its source: the commit.
    Gone,
    /// It stays at its source.
    Kept,
    /// What the destination has.
    Has(Copy),
    /// It runs at the destination.
    Settled,
}

/// What a source answers a destination that asks about an attempt it has no record of, once its
/// hypervisor has been asked. `None`: nothing is certain, so nothing is said.
pub(crate) fn answer_without_record(offline: bool, copy: Copy, outgoing: bool) -> Option<Answer> {
    match copy {
        // The definition is still here: what is there is the copy of an attempt that came to nothing.
        Copy::ShutOff if offline && !outgoing => Some(Answer::Kept),
        Copy::Running | Copy::Paused if !outgoing => Some(Answer::Kept),
        Copy::MovedAway => Some(Answer::Gone),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::sample;

    #[test]
    fn what_a_guest_rewrites_in_a_pass_is_no_more_than_its_working_set() {
        let mut vm = sample();
        let seconds = Duration::from_secs;
        assert_eq!(rewritten(&vm, 20_000_000, seconds(5)), 100_000_000);
        assert_eq!(rewritten(&vm, 20_000_000, seconds(1000)), 1 << 30);
        vm.working_set = 50_000_000;
        assert_eq!(rewritten(&vm, 20_000_000, seconds(5)), 50_000_000);
    }

    #[test]
    fn what_remains_shrinks_as_what_was_sent_did_once_that_is_a_fair_part() {
        let mut departure = super::step::tests::restored_move();
        (departure.vm.memory, departure.vm.disk) = (8000, 0);
        for (sent, wire, expected) in [
            (0, 0, 500),
            (1000, 0, 500),
            (1000, 1010, 500),
            (10, 1, 495),
            (1000, 400, 350),
            (7000, 2800, 237),
        ] {
            departure.progress = Progress { sent, wire, ..Progress::default() };
            assert_eq!(departure.on_the_wire(500), expected, "{sent} sent, {wire} on the wire");
        }
    }

    #[test]
    fn what_was_sampled_before_the_move_counts_until_something_is_measured() {
        let mut departure = super::step::tests::restored_move();
        departure.phase = Phase::Moving;
        departure.vm.dirty_rate = 10;
        departure.progressed_at = departure.pass_began + Duration::from_secs(5);
        departure.progress = Progress { sent: 1, remaining: 100, pass: 1, ..Progress::default() };
        assert_eq!((departure.remaining(), departure.foreseen()), (100, 150));
        departure.progress.dirty_rate = 1;
        assert_eq!(departure.foreseen(), 100);
    }
}

//! How the move of a shut-off VM ends whose disks travel. They are sent as a guest's memory is; the commit is that
//! of a definition.
//!
//! Invariant: it is gone only when its definition here is, and that is forgotten only when the hypervisor shows that
//! all has arrived. So a VM that is still defined here can always be kept, whatever its destination has.

use super::{Departure, Phase, step::Ended};
use crate::{effects::Effects, journal::Decided, output::Output, time::Instant, vm::Copy};

impl Departure {
    /// Nothing more has to flow. A way that stayed open without tokens would hold up the commit: libvirt takes leave
    /// of the destination over it, and says nothing of the VM until that is answered or the way is closed.
    pub(super) fn close_way(&mut self, fx: &mut Effects) {
        self.may_flow = false;
        fx.out(Output::CloseMove { id: self.id });
    }

    /// The hypervisor here has said what it really has of such a VM.
    pub(super) fn looked_at_disks(
        &mut self,
        now: Instant,
        copy: Copy,
        outgoing: bool,
        fx: &mut Effects,
    ) -> Ended {
        let Phase::Deciding { there, reason, .. } = &self.phase else { return Ended::No };
        let (there, reason) = (*there, reason.clone());
        let ours = self.decided == Decided::Destroying;
        match copy {
            Copy::MovedAway => {
                self.close_way(fx);
                fx.out(Output::Forget { id: self.id });
                // Later looks come with time: the order may not be obeyed at all.
                if !ours {
                    self.decided = Decided::Destroying;
                    self.persist(fx);
                    fx.out(Output::Look { vm: self.id.vm });
                }
            }
            Copy::Absent if ours || there == Some(Copy::ShutOff) => self.gone(now, fx),
            Copy::Absent if there == Some(Copy::Absent) => {
                self.keep(now, fx);
                return Ended::Vanished(reason);
            }
            Copy::Absent => self.may_flow = false,
            Copy::Switching if outgoing => self.moves(fx),
            Copy::ShutOff | Copy::Running | Copy::Paused if !outgoing => {
                self.keep(now, fx);
                if copy == Copy::ShutOff {
                    fx.out_after_durable(Output::Restore { vm: self.id.vm });
                }
                return Ended::Failed(reason);
            }
            // The hypervisor still clears up.
            _ => {}
        }
        Ended::No
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        departures::step::tests::restored_move, input::DepartureEvent, tuning::Tuning, vm::RunState,
    };

    /// What is decided after the hypervisor said that all was sent and then showed this; and whether the
    /// definition was to be forgotten.
    fn after(looks: &[Copy]) -> (Decided, bool) {
        let (mut departure, mut fx) = (restored_move(), Effects::default());
        (departure.vm.state, departure.vm.disk) = (RunState::ShutOff, 1);
        departure.happened(Instant(1), Tuning::default(), DepartureEvent::SourceGone, &mut fx);
        assert_eq!(fx.now[0], Output::CloseMove { id: departure.id }, "before any look");
        for copy in looks {
            departure.looked(Instant(2), *copy, false, &mut fx);
        }
        (departure.decided, fx.now.contains(&Output::Forget { id: departure.id }))
    }

    #[test]
    fn it_is_gone_only_with_its_definition() {
        assert_eq!(after(&[Copy::Switching]), (Decided::Open, false));
        assert_eq!(after(&[Copy::MovedAway]), (Decided::Destroying, true));
        assert_eq!(after(&[Copy::MovedAway, Copy::Absent]), (Decided::Gone, true));
        assert_eq!(after(&[Copy::Absent]), (Decided::Open, false), "somebody removed it");
    }

    #[test]
    fn what_may_have_run_since_it_was_copied_is_kept() {
        assert_eq!(after(&[Copy::ShutOff]), (Decided::Kept, false));
        for since in [Copy::Running, Copy::ShutOff] {
            assert_eq!(after(&[Copy::MovedAway, since]).0, Decided::Kept);
        }
    }
}

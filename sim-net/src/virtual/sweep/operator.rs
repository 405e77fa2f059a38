//! An operator who declares hosts dead, and handovers that are left in doubt.

use super::{draw::ms, rare::met};
use crate::r#virtual::scenario::{End, Mishap, Moment, Spec, Trigger};

/// One scenario in four has an operator. In half of these, one end of the first handover loses power.
pub(super) fn draw_operator(seed: u64, spec: &mut Spec) {
    let Some(mut random) = met(seed, "sweep operator", 250) else { return };
    // The shortest delay is refused at first: the host was heard a moment ago.
    spec.operator.declares_dead_after = Some(ms(*random.pick(&[0, 5000, 20_000])));
    spec.operator.errs_every = random.permille(500).then(|| ms(random.between(1000, 5000)));
    if !random.permille(500) {
        return;
    }
    let rtt_ms = spec.scenario.links[0].rtt.0.as_millis() as u64;
    let end = *random.pick(&[End::Source, End::Destination]);
    let mut add = |after_ms, end, kind, lasting_ms| {
        let (after, lasting) = (ms(after_ms), ms(lasting_ms));
        spec.triggers.push(Trigger { on: Moment::Handover, after, end, kind, lasting });
    };
    let mut dies_ms = random.below(rtt_ms + 1);
    // Known failure: if a source rolls back and then dies, the declaration resumes a stale copy.
    if random.permille(400) && end == End::Destination {
        // Another fault first keeps the handover open for longer.
        let first = *random.pick(&[Mishap::Cut, Mishap::Crash, Mishap::HypervisorDown]);
        let at = *random.pick(&[End::Source, End::Destination]);
        add(dies_ms, at, first, random.between(1000, 20_000));
        dies_ms += random.below(10_000);
    }
    add(dies_ms, end, Mishap::PowerOff, 0);
}

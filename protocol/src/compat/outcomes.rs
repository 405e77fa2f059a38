//! Converts a [`Fact`] to and from its form in wire version 13 and journal version 12.
//!
//! Those know only outcomes. Any other fact is an [`Outcome`] without host names, under an evacuation id that does
//! not exist.

use alloc::string::String;

use crate::{
    ids::EvacuationId,
    message::frame::Fact,
    savings::{Measured, Savings},
    vm::Outcome,
};

/// The kinds, as stored in [`Outcome::attempts`].
const TOUCHED: u32 = 1;
const MEASURED: u32 = 2;

pub(super) fn to_outcome(fact: Fact) -> Option<(EvacuationId, Outcome)> {
    let (evacuation, vm, kind, measured) = match fact {
        Fact::Outcome(id, outcome) => return Some((id, outcome)),
        Fact::Consent(..)
        | Fact::Restarting(_)
        | Fact::Restarted(..)
        | Fact::Power(_)
        | Fact::Needs(..) => {
            return None;
        }
        Fact::Touched(vm, content) => {
            (EvacuationId(0), vm, TOUCHED, Measured { start_ms: 0, content, savings: None })
        }
        Fact::Measured(id, vm, measured) => (EvacuationId(!id.0), vm, MEASURED, measured),
    };
    let savings = measured.savings.unwrap_or_default();
    let outcome = Outcome {
        vm,
        name: String::new(),
        from: String::new(),
        to: String::new(),
        start_ms: measured.start_ms,
        end_ms: measured.content,
        ran: measured.savings.is_some(),
        ended: false,
        downtime_ms: None,
        bytes_needed: savings.zero_bytes,
        bytes_sent: savings.deduplicated_bytes,
        bytes_saved: savings.compressed_bytes,
        attempts: kind,
        dirty_rate: 0,
    };
    Some((evacuation, outcome))
}

pub(super) fn to_fact((id, one): (EvacuationId, Outcome)) -> Fact {
    match (one.from.as_str(), one.attempts) {
        ("", TOUCHED) => Fact::Touched(one.vm, one.end_ms),
        ("", MEASURED) => {
            let savings = Savings::new(one.bytes_needed, one.bytes_sent, one.bytes_saved);
            let savings = one.ran.then_some(savings);
            let measured = Measured { start_ms: one.start_ms, content: one.end_ms, savings };
            Fact::Measured(EvacuationId(!id.0), one.vm, measured)
        }
        _ => Fact::Outcome(id, one),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::VmId, journal};

    #[test]
    fn the_released_format_does_not_change() {
        let (id, vm) = (EvacuationId(!7), VmId([1; 16]));
        let measured = Measured { start_ms: 5, content: 6, savings: Some(Savings::new(7, 8, 9)) };
        let uncounted = Measured { savings: None, ..measured };
        for (fact, under, fields) in [
            (Fact::Touched(vm, 6), 0, [0, 6, 0, 0, 0, 0, 0, 0, 1, 0]),
            (Fact::Measured(id, vm, measured), 7, [5, 6, 1, 0, 0, 7, 8, 9, 2, 0]),
            (Fact::Measured(id, vm, uncounted), 7, [5, 6, 0, 0, 0, 0, 0, 0, 2, 0]),
        ] {
            let (id, outcome) = to_outcome(fact.clone()).unwrap();
            assert_eq!(id.0, under);
            assert_eq!(journal::encode(&outcome)[17..], [&[0; 3][..], &fields].concat());
            assert_eq!(to_fact((id, outcome.clone())), fact);
            let real = Outcome { from: "a1".into(), ..outcome };
            assert_eq!(to_fact((id, real.clone())), Fact::Outcome(id, real));
        }
    }
}

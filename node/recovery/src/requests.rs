//! What commands, the libvirt hook and other hosts ask of the state machine.

use alloc::string::String;

use lifeboat_protocol::{Instant, VmId, ownership::StartKind};

use crate::{
    Outcome, Value,
    context::Context,
    gate::{Flush, Gate},
    starts::Start,
    unfence::Unfence,
};

/// The driver chooses it, and uses it for no other open request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The value of its answer is [`Value::None`] unless it names another.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// Ends once the gate has every decision so far, and the node knows which starts are under way.
    FlushGate,
    /// The libvirt hook holds a start until this ends. Value: [`Value::Permit`].
    Permit { vm: VmId, kind: StartKind },
    /// An operator confirms that the VM of this name runs nowhere else.
    Unfence { name: String, is_not_held: bool },
}

/// An open request.
#[derive(Debug, Clone, Hash)]
pub(crate) enum Task {
    Flush(Flush),
    Start(Start),
    Unfence(Unfence),
}

impl Task {
    pub(crate) fn new(now: Instant, id: RequestId, request: Request, gate: &mut Gate) -> Self {
        match request {
            Request::FlushGate => Self::Flush(gate.flush(now)),
            Request::Permit { vm, kind } => Self::Start(Start::new(now, id, vm, kind)),
            Request::Unfence { name, is_not_held } => {
                Self::Unfence(Unfence::new(name, is_not_held, gate.flush(now)))
            }
        }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context, gate: &mut Gate) -> Option<Outcome> {
        Some(match self {
            Self::Flush(flush) => gate.flushed(cx, *flush)?.map(Value::from),
            Self::Start(start) => Ok(start.poll(cx, gate)?.into()),
            Self::Unfence(unfence) => unfence.poll(cx, gate)?.map(Value::from),
        })
    }
}

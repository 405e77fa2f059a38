//! The journal record of a VM that an evacuation has to move.

use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, NodeId};

/// A VM that had to leave and was not moved.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Due {
    /// Its name.
    pub name: String,
    /// The host that had it last.
    pub host: NodeId,
    /// The life of the daemon there whose hypervisor listed it; the default since that hypervisor was down, until it
    /// lists it as one that rests or waits for its turn.
    pub life: Incarnation,
    /// What had to be sent of it, bytes.
    pub bytes: u64,
    /// Whether it had more than a definition.
    pub is_live: bool,
    /// How it went from there, if it did.
    pub way: Option<Way>,
    /// If no host that was heard had it then: those that were not, and have not told of their VMs since.
    pub unheard: Vec<NodeId>,
}

/// How a VM went that was not moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Way {
    /// It runs on another host: somebody else moved it, or started it there.
    Elsewhere,
    /// Before the eyes of its host's daemon: somebody ended or removed it, or it ended by itself.
    Ended,
    /// While its host, the hypervisor or the daemon there was down.
    WithHost,
}

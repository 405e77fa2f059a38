//! The journal records of restarts.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Change;
use crate::{
    ids::{EvacuationId, MoveId, NodeId, VmId},
    restart::Stopped,
    wire::{self, DecodeError},
};

/// First byte of the keys. A value begins with [`VERSION`].
const KIND: u8 = 0xf6;
const VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// At the source.
    Shutdown(Shutdown),
    /// At the destination: this arrival ends with a boot.
    Boot(MoveId),
    /// On every host: this VM's outcome is that of a restart.
    Completed(EvacuationId, VmId, Stopped),
    /// At the destination: this arrival's boot was refused, and its source's commit no longer counts.
    Declined(MoveId),
}

/// A guest that may have been told to shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Shutdown {
    pub(crate) id: MoveId,
    pub(crate) to: NodeId,
    /// The host's boot, if it keeps ownership records.
    pub(crate) boot: Option<u64>,
    /// Whether the destination is to boot it.
    pub(crate) is_committed: bool,
}

pub(crate) fn is_restart(key: &[u8]) -> bool {
    key.first() == Some(&KIND)
}

impl Record {
    pub(crate) fn read(value: &[u8]) -> Result<Self, DecodeError> {
        wire::decode_as(VERSION, value)
    }

    pub(crate) fn stored(&self) -> Change {
        Change { key: self.key(), value: Some(wire::encode_as(VERSION, self)) }
    }

    pub(crate) fn erased(&self) -> Change {
        Change { key: self.key(), value: None }
    }

    fn key(&self) -> Vec<u8> {
        match self {
            Self::Shutdown(it) => wire::encode_as(KIND, &(0_u8, it.id.vm)),
            Self::Boot(id) => wire::encode_as(KIND, &(1_u8, id)),
            Self::Completed(evacuation, vm, _) => wire::encode_as(KIND, &(2_u8, evacuation, vm)),
            Self::Declined(id) => wire::encode_as(KIND, &(3_u8, id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;

    #[test]
    fn the_stored_format_does_not_change() {
        let (vm, uuid) = (VmId([9; 16]), &[9; 16][..]);
        let id = MoveId { vm, source: NodeId(3), incarnation: Incarnation(4), attempt: 5 };
        let shutdown = Shutdown { id, to: NodeId(6), boot: Some(7), is_committed: true };
        for (record, key, value) in [
            (
                Record::Shutdown(shutdown),
                [&[0xf6, 0], uuid, &[]],
                [&[1, 0], uuid, &[3, 4, 5, 6, 1, 7, 1]],
            ),
            (Record::Boot(id), [&[0xf6, 1], uuid, &[3, 4, 5]], [&[1, 1], uuid, &[3, 4, 5]]),
            (Record::Declined(id), [&[0xf6, 3], uuid, &[3, 4, 5]], [&[1, 3], uuid, &[3, 4, 5]]),
            (
                Record::Completed(EvacuationId(8), vm, Stopped::ByForce),
                [&[0xf6, 2, 8], uuid, &[]],
                [&[1, 2, 8], uuid, &[2]],
            ),
        ] {
            assert_eq!(Record::read(&value.concat()), Ok(record));
            assert_eq!(record.stored(), Change { key: key.concat(), value: Some(value.concat()) });
        }
    }
}

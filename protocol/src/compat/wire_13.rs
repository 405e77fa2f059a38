//! Converts between wire version 13 and the current one. The public message types have the layout of version 13.
//!
//! Invariants:
//! - a record that goes down and up again is unchanged, so hosts of version 13 can relay between newer ones. The facts
//!   about restarts and power are the exception, and are not published while such a host is known;
//! - bytes that cannot be decoded pass unchanged, so that their recipient reports them.

use alloc::{boxed::Box, vec::Vec};

use serde::{Deserialize, Serialize};

use super::{
    outcomes::{to_fact, to_outcome},
    packed,
};
use crate::{
    cluster::replication::{HostStatus, Replicated, RoundTrips, convert_batch},
    ids::NodeId,
    message::{
        Heartbeat, Inventory, Message,
        frame::{Extension, Frame, InventoryPart},
    },
    savings::Transfer,
    wire::{self, OLDEST, VERSION},
};

/// The reserved nodes whose echoes hold the fields of version 14.
const CONFIGURATION: NodeId = NodeId(0);
const TRANSFERS: NodeId = NodeId(1);
const DEMAND: NodeId = NodeId(2);
/// Hosts of version 13 never write this one.
const WIRE_VERSION: NodeId = NodeId(3);

/// The body of a replicated record in version 13.
#[derive(Serialize, Deserialize)]
enum Record {
    Status(Box<Heartbeat>, u64, RoundTrips),
    Inventory(Inventory),
}

/// Converts a message from version 13 to the current one.
pub fn up(bytes: Vec<u8>) -> Vec<u8> {
    if let Ok(frame) = wire::decode_as::<Frame>(OLDEST, &bytes) {
        return wire::encode(&frame);
    }
    let record = |body: &[u8]| {
        let old: Record = wire::decode_as(OLDEST, body).ok()?;
        Some(wire::encode(&Replicated::from(old)))
    };
    convert_batch(&bytes, record).unwrap_or(bytes)
}

/// Converts a message from the current version to 13. `None` if it has no equivalent.
pub fn down(bytes: Vec<u8>) -> Option<Vec<u8>> {
    if matches!(bytes.first(), Some(&wire::OWNERSHIP | &wire::PERMITS)) {
        return None;
    }
    if let Ok(frame) = wire::decode_as::<Frame>(VERSION, &bytes) {
        return Some(wire::encode_as(OLDEST, &Message::try_from(frame).ok()?));
    }
    let record = |body: &[u8]| {
        let new: Replicated = wire::decode_as(VERSION, body).ok()?;
        Some(wire::encode_as(OLDEST, &Record::from(new)))
    };
    Some(convert_batch(&bytes, record).unwrap_or(bytes))
}

/// Removes the packed echoes from a heartbeat of version 13, and returns its extension.
pub(crate) fn take_extension(heartbeat: &mut Heartbeat) -> Extension {
    let echoes = &mut heartbeat.echoes;
    let extension = Extension {
        wire_version: packed::unpack(WIRE_VERSION, echoes).unwrap_or(OLDEST),
        configuration: packed::unpack(CONFIGURATION, echoes),
        demand: packed::unpack(DEMAND, echoes),
    };
    echoes.retain(|echo| ![CONFIGURATION, TRANSFERS, DEMAND, WIRE_VERSION].contains(&echo.node));
    extension
}

fn pack_into(heartbeat: &mut Heartbeat, extension: Extension, transfers: &[Transfer]) {
    let Extension { wire_version, configuration, demand } = extension;
    let all = [
        configuration.map(|it| packed::pack(CONFIGURATION, &it)),
        (!transfers.is_empty()).then(|| packed::pack(TRANSFERS, &transfers)),
        demand.map(|it| packed::pack(DEMAND, &it)),
        (wire_version != OLDEST).then(|| packed::pack(WIRE_VERSION, &wire_version)),
    ];
    heartbeat.echoes.extend(all.into_iter().flatten().flatten());
}

impl TryFrom<Frame> for Message {
    type Error = &'static str;

    fn try_from(frame: Frame) -> Result<Self, Self::Error> {
        Ok(match frame {
            Frame::Heartbeat(heartbeat) => Message::Heartbeat(heartbeat),
            Frame::Inventory(inventory) => Message::Inventory(inventory),
            Frame::Direct(direct) => Message::Direct(direct),
            Frame::Addressed(addressed) => Message::Addressed(addressed),
            Frame::Extended(mut addressed, extension) => {
                pack_into(&mut addressed.heartbeat, extension, &[]);
                Message::Addressed(addressed)
            }
            Frame::ReserveRestart(..) | Frame::Declined(_) => {
                return Err("wire version 13 has no restart migration");
            }
        })
    }
}

impl From<Inventory> for InventoryPart {
    fn from(Inventory { incarnation, version, part, parts, vms, outcomes }: Inventory) -> Self {
        let facts = outcomes.into_iter().map(to_fact).collect();
        Self { incarnation, version, part, parts, vms, facts }
    }
}

impl From<Record> for Replicated {
    fn from(record: Record) -> Self {
        match record {
            Record::Inventory(inventory) => Self::Inventory(inventory.into()),
            Record::Status(mut heartbeat, inventory_version, round_trips) => {
                let transfers = packed::unpack(TRANSFERS, &heartbeat.echoes).unwrap_or_default();
                let extension = take_extension(&mut heartbeat);
                let status = HostStatus { heartbeat: *heartbeat, extension, transfers };
                Self::Status(Box::new(status), inventory_version, round_trips)
            }
        }
    }
}

impl From<Replicated> for Record {
    fn from(record: Replicated) -> Self {
        match record {
            Replicated::Inventory(inventory) => {
                let InventoryPart { incarnation, version, part, parts, vms, facts } = inventory;
                let outcomes = facts.into_iter().filter_map(to_outcome).collect();
                Self::Inventory(Inventory { incarnation, version, part, parts, vms, outcomes })
            }
            Replicated::Status(status, inventory_version, round_trips) => {
                let HostStatus { mut heartbeat, extension, transfers } = *status;
                pack_into(&mut heartbeat, extension, &transfers);
                Self::Status(Box::new(heartbeat), inventory_version, round_trips)
            }
        }
    }
}

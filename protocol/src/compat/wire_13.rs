//! Converts the current messages to and from the public message types, which have the layout of wire version 13.

use super::{outcomes::to_fact, packed};
use crate::{
    ids::NodeId,
    message::{
        Heartbeat, Inventory, Message,
        frame::{Extension, Frame, InventoryPart},
    },
    wire::OLDEST,
};

/// The reserved nodes whose echoes hold the fields of version 14.
const CONFIGURATION: NodeId = NodeId(0);
const TRANSFERS: NodeId = NodeId(1);
const DEMAND: NodeId = NodeId(2);
/// Hosts of version 13 never write this one.
const WIRE_VERSION: NodeId = NodeId(3);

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

fn pack_into(heartbeat: &mut Heartbeat, extension: Extension) {
    let Extension { wire_version, configuration, demand } = extension;
    let all = [
        configuration.map(|it| packed::pack(CONFIGURATION, &it)),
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
                pack_into(&mut addressed.heartbeat, extension);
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

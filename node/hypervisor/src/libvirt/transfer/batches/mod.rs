//! Copies the disks of a migrating guest, which keeps writing to its own. To libvirt, they look like shared storage.
//!
//! A dirty bitmap begins on each disk. Its copy is then brought up to date: by a round if there is a replica, by a
//! [comparison](super::blocks) if its contents are unknown, and otherwise by a [pass]. What the bitmaps mark follows,
//! batch after batch.
//!
//! Invariant: the destination's libvirt finishes the migration only after the last batch is durable there, and QEMU
//! has [shown](proof) that the bitmaps have seen every write. The [gate] ensures that, and the migration fails
//! without the source's daemon.

mod gate;
mod guest;
mod holds;
pub(crate) mod leftovers;
pub(crate) mod pass;
mod proof;
pub(crate) mod receiver;
mod sender;
mod watch;

use std::io;

use lifeboat_replica::live::Update;

pub(crate) use self::{guest::Guest, sender::Batches};
use crate::{
    files::{channel::FileChannel, copy::Step},
    libvirt::activity::outgoing::Transfer,
};

/// Progress is reported this often, so that it shows at the smallest share too.
const STEP_BYTES: usize = 32 << 10;

fn send(
    channel: &FileChannel,
    transfer: &Transfer,
    update: Update,
    bytes: &[u8],
) -> io::Result<()> {
    channel.send(&update)?;
    bytes.chunks(STEP_BYTES).try_for_each(|piece| {
        channel.send_bytes(piece).map(|()| transfer.advance(Step::Sent(piece.len() as u64)))
    })
}

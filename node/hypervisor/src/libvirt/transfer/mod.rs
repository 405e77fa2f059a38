//! The exchange between two drivers that opens every migration.
//!
//! ```text
//! source                          destination
//!   Offer(manifest)        ->     decides; reserves paths and space
//!                          <-     Compare(names), and the offer is repeated; or Accept
//!                          <-     Send(item), for each file that is copied as it is
//!   the file               ->
//!                          <-     Pass(item), for each disk of a running guest that gets a new file
//!                          <-     Blocks(item), for a disk that is compared with a volume, a device or a file
//!                          <-     Replicate, if it has a replica: a round follows
//!                          <-     Done
//!   Finish                 ->     renames files into place, defines a shut-off VM,
//!                                 and before that tries the start of one that is to boot
//!                          <-     ()
//!   a batch, repeatedly    ->     writes it to the disks of a running guest
//!                          <-     ()
//! ```
//!
//! libvirt migrates a running guest's memory beside the batches. Either side may answer with an error instead. The exchange does not decide
//! where the VM lives: both ends keep a durable record until the handover protocol has.

pub(super) mod batches;
pub(super) mod blocks;
mod offer;
pub(super) mod overwrite;
pub(super) mod receiver;
pub(super) mod sender;

use serde::{Deserialize, Serialize};

use crate::{
    files::digests::Digest,
    libvirt::{
        api::snapshots::Snapshot,
        needs::{Manifest, exposure::Exposure, rewrite::Rewrite},
    },
    preflight::Assessment,
};

/// The variant is the version of the exchange.
#[derive(Serialize, Deserialize)]
enum Offer {
    V1 {
        #[serde(flatten)]
        manifest: Manifest,
        #[serde(default)]
        exposure: Option<Exposure>,
        /// Whether the source knows [`Request::Continue`] and reports of progress.
        #[serde(default)]
        is_resumable: bool,
    },
}

#[derive(Serialize, Deserialize)]
enum Answer {
    /// The destination needs the checksums of these items.
    Compare(Vec<String>),
    /// The source is to offer the VM with files in place of its volumes. Sent only if it has named some.
    OnFiles,
    Accept(Box<Acceptance>),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Acceptance {
    pub(super) assessment: Assessment,
    pub(crate) rewrite: Rewrite,
    #[serde(default)]
    pipelines: bool,
}

/// Items are given by their index in the manifest.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Send(usize),
    /// Another VM has brought a file of this name meanwhile. The source gives up unless its own is equal.
    Verify(usize, Digest),
    /// Sent only to a source whose manifest has a protection.
    Replicate,
    Done,
    /// As `Send`, for a file whose copy has a cursor.
    Continue {
        index: usize,
        first_chunk: u64,
        /// Whether a round may end before the file does.
        may_pause: bool,
    },
    /// See [`blocks`].
    Blocks(usize),
    /// See [`batches::pass`].
    Pass(usize, Option<String>),
}

/// Already rewritten for the destination.
#[derive(Serialize, Deserialize)]
pub(crate) struct Finish {
    /// The definition of a shut-off VM.
    pub(crate) definition: Option<String>,
    pub(crate) snapshots: Vec<Snapshot>,
    /// Whether its guest was stopped for a restart, and is to boot at the destination.
    #[serde(default)]
    pub(crate) boots: bool,
}

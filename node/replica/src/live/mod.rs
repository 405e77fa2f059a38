//! Copies the disks of a running guest: a first pass, and then batches of what the guest has written since.
//!
//! Both are streams of [`Update`]s, which need no answer. The copy equals the disks at one instant if the guest completes
//! no write while a batch is read.

mod brake;
mod layer;
mod stream;

pub use self::{
    brake::Brake,
    layer::{Layer, Scratch},
    stream::{Kind, Sink, Update, data_end, read, read_data, receive},
};

/// The finest granularity of the dirty bitmaps. A batch has whole blocks, except at the end of a disk.
pub const BLOCK_BYTES: u64 = 64 << 10;

//! What replication needs of a disk. [`suite`](crate::suite) checks an implementation.

use std::{io, ops::Range};

use crate::position::Lineage;

/// A disk as its guest sees it.
pub trait Disk {
    /// In bytes.
    fn size(&self) -> u64;

    /// The parts of a range that are known to read as zeros, in order. Other parts may do so too.
    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>>;

    /// Fills `bytes` from an offset.
    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// A VM's disk as it was at one instant, whatever the guest writes afterwards.
pub trait CapturedDisk: Disk {
    /// What the guest has written between an earlier capture and this one.
    fn changes(&mut self, since: Lineage) -> Changes;

    /// Whether a later capture will know the changes since this one.
    fn is_tracked(&self) -> bool;
}

/// What has happened to a disk between two captures.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Changes {
    /// Nothing at all.
    None,
    /// All writes lie in these ordered ranges. The disk may also have been shrunk and grown again.
    Within(Vec<Range<u64>>),
    /// Anything.
    Unknown,
}

/// The copy of a disk that a round writes to.
pub trait WritableDisk: Disk {
    /// A power cut may lose this until the next flush.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// The same for zeros, which need take no space.
    fn write_zeros(&mut self, offset: u64, length: u64) -> io::Result<()>;

    /// Makes all earlier writes durable.
    fn flush(&mut self) -> io::Result<()>;
}

//! Finds the parts of a disk that a round goes through. The work follows the changes, and not the disk's size.

use std::{collections::VecDeque, io, ops::Range};

use crate::{
    disks::Disk,
    ranges::{between, overlap, within},
};

/// The most that is mapped at a time.
const WINDOW_BYTES: u64 = 4 << 30;
/// A changed range of up to this length is read without asking whether it was trimmed.
const SHORT_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Extent {
    pub(super) range: Range<u64>,
    pub(super) is_zero: bool,
}

/// The extents that are left, in order.
#[derive(Debug, Default)]
pub(super) struct Extents {
    mapped: VecDeque<Extent>,
    unmapped: Range<u64>,
    /// The disk cannot be read from this offset on.
    stop: Option<u64>,
}

impl Extents {
    /// All of a range.
    pub(super) fn whole(range: Range<u64>) -> Self {
        Self { mapped: VecDeque::new(), unmapped: range, stop: None }
    }

    /// What has changed in a range, and the end of the disk's data. The copy has no data beyond `copy_end`.
    ///
    /// A disk that is shrunk and grown again loses its end without a trace in the bitmap. So all zeros after the last
    /// unchanged data count as changed.
    pub(super) fn changed(
        disk: &mut impl Disk,
        dirty: &[Range<u64>],
        range: Range<u64>,
        copy_end: u64,
    ) -> io::Result<(Self, u64)> {
        let unchanged_end = end_of_unchanged_data(disk, dirty, copy_end)?;
        let tail = unchanged_end.max(range.start)..copy_end.min(range.end);
        let (mut data, mut zeros) = (Vec::new(), between(&within(dirty, tail.clone()), tail));
        for one in within(dirty, range.clone()) {
            let is_short = one.end - one.start <= SHORT_BYTES;
            let trimmed = if is_short { Vec::new() } else { disk.zeros(one.clone())? };
            data.extend(between(&trimmed, one));
            zeros.extend(trimmed);
        }
        let data_end = data.last().map_or(0, |it| it.end).max(unchanged_end);
        Ok((Self { mapped: merged(data, zeros), ..Self::whole(range.end..range.end) }, data_end))
    }

    /// Everything before this offset has been taken.
    pub(super) fn cursor(&self) -> u64 {
        self.mapped.front().map_or(self.unmapped.start, |it| it.range.start)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.mapped.is_empty() && self.unmapped.is_empty()
    }

    /// The data that is known to be left.
    pub(super) fn mapped_bytes(&self) -> u64 {
        self.mapped.iter().filter(|it| !it.is_zero).map(|it| it.range.end - it.range.start).sum()
    }

    /// Maps the next window, if the last one has been taken.
    pub(super) fn map_more(&mut self, disk: &mut impl Disk) -> io::Result<()> {
        if self.mapped.is_empty() && !self.unmapped.is_empty() {
            self.map_window(disk)?;
        }
        Ok(())
    }

    fn map_window(&mut self, disk: &mut impl Disk) -> io::Result<()> {
        let Range { start, end } = self.unmapped;
        let window = start..end.min(start + WINDOW_BYTES);
        let zeros = disk.zeros(window.clone())?;
        self.unmapped.start = window.end;
        self.mapped.extend(merged(between(&zeros, window), zeros));
        Ok(())
    }

    /// The first data from an offset on, without taking it. It is empty after a window of zeros, so that the caller
    /// can stop there.
    pub(super) fn next_data(
        &mut self,
        disk: &mut impl Disk,
        from: u64,
        most_bytes: u64,
    ) -> io::Result<Option<Range<u64>>> {
        let find = |mapped: &VecDeque<Extent>| {
            let rest = mapped.range(mapped.partition_point(|it| it.range.end <= from)..);
            let next = rest.into_iter().find(|it| !it.is_zero)?;
            let start = next.range.start.max(from);
            Some(start..next.range.end.min(start + most_bytes))
        };
        let found = find(&self.mapped);
        if found.is_some() || self.unmapped.is_empty() {
            return Ok(found);
        }
        self.map_window(disk)?;
        let rest = Some(self.unmapped.start).filter(|_| !self.unmapped.is_empty());
        Ok(find(&self.mapped).or(rest.map(|it| it..it)))
    }

    /// Nothing is taken from this offset on, up to which all is mapped.
    pub(super) fn stop_at(&mut self, offset: u64) {
        self.stop = Some(offset);
    }

    /// Whether some extents will stay.
    pub(super) fn stops_early(&self) -> bool {
        self.stop.is_some()
    }

    /// Whether only those are left.
    pub(super) fn has_stopped(&self) -> bool {
        self.stop.is_some_and(|it| self.cursor() >= it)
    }

    /// Takes the next extent that is mapped, with at most so much data.
    pub(super) fn take(&mut self, most_bytes: u64) -> Option<Extent> {
        let readable_bytes = self.stop.unwrap_or(u64::MAX).saturating_sub(self.cursor());
        let most_bytes = most_bytes.min(readable_bytes);
        let next = self.mapped.front_mut().filter(|_| readable_bytes > 0)?;
        if next.is_zero || next.range.end - next.range.start <= most_bytes {
            return self.mapped.pop_front();
        }
        let range = next.range.start..next.range.start + most_bytes;
        next.range.start = range.end;
        Some(Extent { range, is_zero: false }).filter(|_| most_bytes > 0)
    }
}

fn merged(data: Vec<Range<u64>>, zeros: Vec<Range<u64>>) -> VecDeque<Extent> {
    let kind = |is_zero| move |range| Extent { range, is_zero };
    let mut all =
        Vec::from_iter(data.into_iter().map(kind(false)).chain(zeros.into_iter().map(kind(true))));
    all.sort_unstable_by_key(|it| it.range.start);
    all.into()
}

/// Searches backwards from `end`, in windows that grow.
pub(crate) fn end_of_unchanged_data(
    disk: &mut impl Disk,
    dirty: &[Range<u64>],
    mut end: u64,
) -> io::Result<u64> {
    let mut step = SHORT_BYTES;
    while end > 0 {
        let window = end.saturating_sub(step)..end;
        let data = between(&disk.zeros(window.clone())?, window.clone());
        let unchanged = between(&within(dirty, window.clone()), window.clone());
        if let Some(last) = overlap(&data, &unchanged).last() {
            return Ok(last.end);
        }
        (end, step) = (window.start, (step * 4).min(WINDOW_BYTES));
    }
    Ok(0)
}

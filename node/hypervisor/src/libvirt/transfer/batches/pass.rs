//! The first pass through a running guest's disk, into a new file. A later attempt continues it.
//!
//! ```text
//! source                          destination
//!                          <-     Pass(item, the token of its copy)
//!   the token in effect    ->     empties a copy of another token, unless it can be compared
//!                          <-     the offset to begin at, or that it wants a comparison
//!   updates, in order      ->     stores its position now and then
//! ```
//!
//! Invariant: before its position, a copy differs from the disk only where the bitmaps of its token are set.

use std::{
    io,
    ops::Range,
    time::{Duration, Instant},
};

use lifeboat_replica::{
    live::{self, Kind, Update},
    position::Checkpoints,
    ranges::{between, length, union, within},
};

use super::{
    super::{Request, blocks},
    Guest,
};
use crate::{
    files::{
        channel::FileChannel,
        chunks::CHUNK_BYTES,
        copy::Step,
        export::Export,
        image::Qcow2,
        nbd::{Context, Nbd},
        position::Position,
        status,
    },
    libvirt::{
        activity::outgoing::Transfer,
        api::failure::Failure,
        disks::staging::Staged,
        needs::{Item, Manifest},
    },
};

/// The most that is mapped at a time.
const WINDOW_BYTES: u64 = 4 << 30;
/// On a slow link, a position is stored this often.
const STORED_EVERY: Duration = Duration::from_secs(2);

/// Source. `earlier` is the token of what the destination has.
pub(crate) fn send(
    guest: &mut Guest,
    manifest: &Manifest,
    (index, earlier): (usize, Option<&str>),
    (channel, transfer): (&FileChannel, &Transfer),
) -> Result<(), Failure> {
    let item = &manifest.items[index];
    let token = guest.track_or_continue(manifest, index, earlier)?;
    channel.send(&token)?;
    let Some(start) = channel.receive::<Option<u64>>()? else {
        let mut disk = guest.open_disk(index, Context::Zeros, true)?;
        return blocks::compare(manifest, item, &mut disk, channel, transfer);
    };
    let mut contents = guest.open_disk(index, Context::Zeros, earlier != Some(&token))?;
    let top = item.backing.as_ref().map(|_| guest.open_disk(index, Context::Top, false));
    let (mut top, disk) = (top.transpose()?, guest.disk(index)?);
    disk.is_layer = top.is_some();
    let (is_layer, cluster, size) = (disk.is_layer, disk.granularity, contents.size());
    let mut sink = |update, bytes: &[u8]| match update {
        // Without an image below, the copy has zeros there already.
        Update::Zeros(_, _, length) if !is_layer => {
            transfer.advance(Step::Skipped(length));
            Ok(())
        }
        _ => super::send(channel, transfer, update, bytes),
    };
    for offset in (0..size).step_by(WINDOW_BYTES as usize) {
        let window = offset..size.min(offset + WINDOW_BYTES);
        let all = match &mut top {
            Some(top) => whole_clusters(top.flagged(window.clone())?, cluster, size),
            None => between(&contents.flagged(window.clone())?, window.clone()),
        };
        let left = within(&all, (start - start % cluster).min(window.end)..window.end);
        transfer.advance(Step::Skipped(length(&all) - length(&left)));
        transfer.advance(Step::Compared);
        transfer.check()?;
        live::read(&mut contents, index, &left, &mut sink)?;
    }
    Ok(channel.send(&Update::End(Kind::Partial))?)
}

fn whole_clusters(ranges: Vec<Range<u64>>, cluster: u64, size: u64) -> Vec<Range<u64>> {
    let whole =
        |it: Range<u64>| it.start - it.start % cluster..it.end.next_multiple_of(cluster).min(size);
    union(ranges.into_iter().map(whole).collect())
}

/// Destination. `open` serves the file once it is an image. The copy is durable afterwards.
pub(crate) fn receive(
    channel: &FileChannel,
    (index, item): (usize, &Item),
    staged: &Staged,
    open: impl FnOnce() -> io::Result<Export>,
) -> io::Result<()> {
    let (file, size) = (&staged.file, item.virtual_size().unwrap_or(0));
    let is_image = match item.header() {
        Some(header) => {
            staged.position.is_some()
                && Qcow2::read(file).ok().flatten().is_some_and(|it| it.is_copy_of(header))
        }
        None => status::allocated(&file.metadata()?) > 0 || staged.position.is_some(),
    };
    let earlier = staged.position.as_ref().filter(|_| is_image);
    earlier.map(|it| it.store(file)).transpose()?;
    channel.send(&Request::Pass(index, earlier.map(|it| it.token.clone())))?;
    let token: String = channel.receive()?;
    let start = match earlier.filter(|it| it.token == token) {
        Some(position) => Some(position.offset),
        // A comparison would need the images below.
        None => (!is_image || item.backing.is_some()).then_some(0),
    };
    if earlier.is_none_or(|it| it.token != token) {
        Position::default().store(file)?;
        match start {
            Some(_) => staged.make_empty(item, size)?,
            None if item.header().is_none() => file.set_len(size)?,
            None => {}
        }
    }
    let mut export = open()?;
    channel.send(&start)?;
    let mut position = Position { token, offset: start.unwrap_or(0) };
    if start.is_none() {
        blocks::receive_into(channel, &mut export.nbd)?;
    } else if let Err(error) = follow(channel, staged, &mut export.nbd, &mut position) {
        // After a failure of this host's storage, nothing more is known to be durable.
        if !channel.is_intact() {
            export.nbd.flush().and_then(|()| position.store(file))?;
        }
        return Err(error);
    }
    export.nbd.flush().and_then(|()| Position { offset: size, ..position }.store(file))
}

fn follow(
    channel: &FileChannel,
    staged: &Staged,
    copy: &mut Nbd,
    position: &mut Position,
) -> io::Result<()> {
    let (mut bytes, mut checkpoints, mut stored_at) =
        (Vec::new(), Checkpoints::default(), Instant::now());
    loop {
        let update = live::receive(channel, &mut bytes)?;
        if let Update::End(_) = update {
            return Ok(());
        }
        status::require_room(&staged.file, CHUNK_BYTES.min(bytes.len() as u64))?;
        position.offset = position.offset.max(update.apply(&bytes, copy)?.end);
        if checkpoints.is_due_after(bytes.len() as u64) || stored_at.elapsed() >= STORED_EVERY {
            copy.flush().and_then(|()| position.store(&staged.file))?;
            stored_at = Instant::now();
        }
    }
}

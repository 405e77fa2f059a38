//! Interim recovery points with a host of release 0.2.0, or a QEMU before 7.1.
//!
//! They are copies of the overlays' files. Each point reads those twice, so the guest must pause its writes or be stopped
//! for that long.

use std::{
    fs, io,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::{Duration, Instant},
};

use super::{super::backup::SPARE_BYTES, Migration};
use crate::{
    files::{
        freeze,
        image::{self, Qcow2},
        instant::{Copy, Follower, Patch},
    },
    libvirt::api::process,
};

const EVERY: Duration = Duration::from_secs(5);
const TRY_FOR: Duration = Duration::from_secs(1);
/// The pause after a point is at least this multiple of the time that its capture took, and as long as it took to send.
const PAUSE_FACTOR: u32 = 4;

/// Source: returns when the migration has ended.
pub(super) fn send(migration: &Migration<'_>) -> io::Result<()> {
    let mut follower = Follower::open(migration.overlays.iter().cloned(), SPARE_BYTES)?;
    let (channel, interval) = (migration.channel, migration.interval());
    let (mut last, mut due) = (Instant::now(), Instant::now() + EVERY);
    while migration.lasts_until(due) {
        let began = Instant::now();
        let mut captured = follower.capture(TRY_FOR)?;
        if captured.is_none() && last.elapsed() + EVERY >= interval {
            (captured, last) = (capture_frozen(migration, &mut follower)?, began);
        }
        let capture_time = began.elapsed();
        if let Some(patch) = captured {
            channel.send(&patch)?;
            follower.send(&patch, |bytes| channel.send_bytes(bytes))?;
            channel.receive::<()>()?;
            last = began;
        }
        let send_time = began.elapsed() - capture_time;
        due = Instant::now() + EVERY.max(capture_time * PAUSE_FACTOR).max(send_time);
    }
    Ok(())
}

/// Makes a gap in the guest's writes, within its downtime limit. libvirt could pause it now, but not resume it.
fn capture_frozen(
    Migration { host, vm, .. }: &Migration<'_>,
    follower: &mut Follower,
) -> io::Result<Option<Patch>> {
    let Some(listed) = host.listed.vm(*vm) else { return Ok(None) };
    let longest = Duration::from_millis(listed.policy.max_downtime_ms).min(TRY_FOR);
    if !follower.captures_within(longest) {
        return Ok(None);
    }
    let (qemu, _) = process::open(&host.config.run_directory, &listed.name, *vm)?;
    freeze::during(qemu, longest, || follower.capture(longest))?
}

/// Destination: makes `file` an overlay of `base`, from the copy.
pub(super) fn write(file: &Path, content: &Copy, base: &Path, format: &str) -> io::Result<()> {
    let unsound = || io::Error::other("it is no sound overlay");
    let open =
        fs::File::options().read(true).write(true).create_new(true).mode(0o600).open(file)?;
    content.write_to(&open)?;
    Qcow2::read(&open)?.filter(|it| it.data_file.is_none()).ok_or_else(unsound)?;
    image::set_backing(file, &base.to_string_lossy(), format)?;
    if image::is_sound(file, "qcow2") { open.sync_all() } else { Err(unsound()) }
}

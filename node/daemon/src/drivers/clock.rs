//! The daemon's clock: the one that the carrier measures grants with, so that a grant means the
//! same instant to both.

use lifeboat_protocol::Instant;

/// Now, in nanoseconds of this host's boot-time clock.
pub(crate) fn now() -> Instant {
    Instant(lifeboat_carrier::now_ns())
}

/// The tokio instant at which this clock will say `at`.
pub(crate) fn wake_at(at: Instant) -> tokio::time::Instant {
    tokio::time::Instant::now() + at.since(now())
}

/// The day of the week, from Monday, and the minute of the day, in this host's time zone.
pub(crate) fn local_time() -> Option<(u8, u16)> {
    let seconds = std::time::UNIX_EPOCH.elapsed().ok()?.as_secs().try_into().ok()?;
    let mut time = std::mem::MaybeUninit::uninit();
    // SAFETY: both pointers are valid for the call, which returns the second once it has filled that, or else null.
    let time = unsafe { libc::localtime_r(&seconds, time.as_mut_ptr()).as_ref() }?;
    Some((((time.tm_wday + 6) % 7) as u8, (time.tm_hour * 60 + time.tm_min) as u16))
}

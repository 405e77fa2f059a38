//! The bandwidth that QEMU is told to have for a switchover (`avail-switchover-bandwidth`).
//!
//! QEMU pauses a guest when no more is left than this bandwidth times its downtime limit. libvirt takes the
//! bandwidth at the start only, and never tells it again. So it is noted in the metadata of the running domain,
//! where a daemon that starts anew finds it.
//!
//! Invariant: *while a guest's memory flows, the note says what its QEMU was told*: it is written or removed before
//! every migration call. At other times it means nothing, and it ends with the guest's run.

use serde_json::json;
use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

use super::{calls, monitor};
use crate::MigrationOrder;

const NAMESPACE: &str = "urn:lifeboat:switchover:1";
const PREFIX: &str = "lifeboat-switchover";
const ELEMENT: i32 = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
const MIB: u64 = 1 << 20;
/// QEMU refuses a longer downtime limit.
const LONGEST_LIMIT_MS: u64 = 2_000_000;
/// The limit that a QEMU begins with.
const USUAL_LIMIT_MS: u64 = 300;

/// What QEMU decides by when a move begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    /// MiB per second; without it QEMU goes by what it measures.
    pub(crate) bandwidth: Option<u64>,
    pub(crate) limit_ms: u64,
}

impl Terms {
    /// The share as the bandwidth; the limit makes up for its being rounded. A guest that goes ahead of its memory
    /// is not to switch over, and a shut-off VM has no switchover.
    pub(crate) fn by_share(order: &MigrationOrder) -> Self {
        let Some(share) = order.share.filter(|_| !order.post_copy && !order.shut_off) else {
            return Self::measured(order);
        };
        let bandwidth = (share / MIB).max(1);
        let limit_ms = order.max_downtime_ms.saturating_mul(share) / (bandwidth * MIB);
        Self { bandwidth: Some(bandwidth), limit_ms }
    }

    /// Those that every libvirt and QEMU takes.
    pub(crate) fn measured(order: &MigrationOrder) -> Self {
        Self { bandwidth: None, limit_ms: order.max_downtime_ms }
    }

    /// Sets the limit and notes the bandwidth, which the migration call has to be given next.
    #[expect(clippy::disallowed_methods, reason = "the live definition is not stored")]
    pub(crate) fn prepare(self, domain: &Domain) -> Result<(), Error> {
        set_limit(domain, self.limit_ms)?;
        let note = self.bandwidth.map(note);
        let live = sys::VIR_DOMAIN_AFFECT_LIVE;
        domain.set_metadata(ELEMENT, note.as_deref(), Some(PREFIX), Some(NAMESPACE), live)
    }
}

/// Sets the downtime limit, or the nearest one that QEMU takes.
pub(crate) fn set_limit(domain: &Domain, milliseconds: u64) -> Result<(), Error> {
    domain.migrate_set_max_downtime(milliseconds.clamp(1, LONGEST_LIMIT_MS), 0).map(drop)
}

/// For a guest that stays: without its bandwidth a limit may be one with which no migration ever ends.
pub(crate) fn reset_limit(domain: &Domain) -> Result<(), Error> {
    set_limit(domain, USUAL_LIMIT_MS)
}

/// Removes the note, and the limit that went with it.
pub(crate) fn forget(domain: &Domain) -> Result<(), Error> {
    Terms { bandwidth: None, limit_ms: USUAL_LIMIT_MS }.prepare(domain)
}

/// The bandwidth that the domain's migration was given, bytes per second.
pub(crate) fn bandwidth(domain: &Domain) -> Result<Option<u64>, Error> {
    match domain.metadata(ELEMENT, Some(NAMESPACE), sys::VIR_DOMAIN_AFFECT_CURRENT) {
        Ok(note) => Ok(noted(&note)),
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata.into() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether a migration may have failed because the libvirt at either end (before 11.1) or the guest's QEMU (before 8.2)
/// knows no such bandwidth. They refuse it before anything flows.
pub(crate) fn may_be_unknown(domain: &Domain, error: &Error) -> bool {
    let is_unknown_to_qemu = || {
        monitor::execute(domain, "query-migrate-parameters", json!({}))
            .is_ok_and(|it| it.get("avail-switchover-bandwidth").is_none())
    };
    [ErrorNumber::ArgumentUnsupported, ErrorNumber::InvalidArg]
        .map(Into::into)
        .contains(&error.code())
        || calls::is_declined(error) && is_unknown_to_qemu()
}

fn note(mib_per_sec: u64) -> String {
    format!("<bandwidth>{}</bandwidth>", mib_per_sec * MIB)
}

fn noted(note: &str) -> Option<u64> {
    note.split(['<', '>']).nth(2)?.parse().ok().filter(|bandwidth| *bandwidth > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::migration::call::tests::order;

    #[test]
    fn bandwidth_times_limit_is_share_times_pause() {
        for (share, bandwidth, limit_ms) in
            [(20 * MIB, 20, 300), (3 * MIB / 2, 1, 450), (MIB / 10, 1, 29), (0, 1, 0)]
        {
            let terms = Terms::by_share(&MigrationOrder { share: Some(share), ..order(false) });
            assert_eq!(terms, Terms { bandwidth: Some(bandwidth), limit_ms });
        }
    }

    #[test]
    fn post_copies_and_shut_off_vms_are_given_no_bandwidth() {
        let shared = || MigrationOrder { share: Some(MIB / 2), ..order(false) };
        for order in [
            MigrationOrder { post_copy: true, ..shared() },
            MigrationOrder { shut_off: true, ..shared() },
        ] {
            assert_eq!(Terms::by_share(&order), Terms { bandwidth: None, limit_ms: 300 });
        }
    }

    #[test]
    fn a_note_is_read_again() {
        assert_eq!(noted(&note(23)), Some(23 * MIB));
        assert_eq!([noted(&note(0)), noted("<bandwidth/>"), noted("")], [None; 3]);
    }
}

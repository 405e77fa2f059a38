//! One reading of this host's definitions for a whole survey, or a batch of rounds.
//!
//! Each check of a VM needs the storage of all others, so reading them for each would take quadratic time.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

use virt::connect::Connect;

use super::Host;
use crate::{
    VmId,
    libvirt::{
        api::{domain::DEFINITIONS, failure::Failure},
        needs::{pools::Pool, residents::Resident},
        support::lock,
    },
};

/// Bounds the delay of changes that libvirt has no event for, such as a new snapshot or backing file.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// How new the knowledge of the host's other VMs must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// For whatever changes a VM or its files.
    Now,
    /// Nothing is known to have changed since it was read.
    Recent,
}

/// libvirt's last event, and when it last stored a definition.
type Version = (Option<u64>, Option<SystemTime>);

struct Reading {
    version: Version,
    at: Instant,
    all: Vec<Arc<Resident>>,
}

#[derive(Default)]
pub(crate) struct Residents(Mutex<Option<Reading>>);

/// All VMs of this host except one.
pub(crate) fn others(
    host: &Host,
    connection: &Connect,
    except: VmId,
    freshness: Freshness,
) -> Result<Vec<Arc<Resident>>, Failure> {
    let read = |except| {
        let (run_directory, pools) = (&host.config.run_directory, Pool::all(connection)?);
        let all = Resident::all_but(except, connection, run_directory, &pools)?;
        Ok::<_, Failure>(all.into_iter().map(Arc::new).collect())
    };
    if freshness == Freshness::Now {
        return read(Some(except));
    }
    // Held while reading, so that the checks of one survey wait for one reading.
    let mut kept = lock(&host.residents.0);
    let stored_at = fs::metadata(DEFINITIONS).and_then(|it| it.modified()).ok();
    let version = (host.listed.last_event(), stored_at);
    let is_current =
        |it: &Reading| it.version == version && version.0.is_some() && it.at.elapsed() < KEPT_FOR;
    let reading = match kept.take().filter(is_current) {
        Some(reading) => reading,
        None => Reading { version, all: read(None)?, at: Instant::now() },
    };
    Ok(kept.insert(reading).all.iter().filter(|it| it.vm() != except).cloned().collect())
}

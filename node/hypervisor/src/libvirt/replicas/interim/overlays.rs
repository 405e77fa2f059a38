//! A migrating guest's disks, as QEMU serves them from their overlays.
//!
//! Each period has a dirty bitmap, which is exported while it still records. All of this exists only in QEMU's memory.
//!
//! Invariant: the NBD server's socket exists whenever anything else may have to be undone.

use std::{
    io,
    ops::Range,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use lifeboat_replica::live::{BLOCK_BYTES, RunningDisks, Written};
use serde_json::{Value, json};
use virt::domain::Domain;

use super::{super::backup, mirrors};
use crate::{
    files::{
        at,
        nbd::{Context, Nbd},
    },
    libvirt::{
        activity::outgoing::Transfer,
        api::{
            failure::Failure,
            monitor::{self, execute, items},
        },
        disks::{memory_bitmaps, throttle::Throttles},
    },
};

/// Begins the names of the bitmaps and exports.
const PREFIX: &str = "lifeboat-interim";
/// The bitmap that only tells whether anything has been written.
const WITNESS: &str = "lifeboat-interim-witness";
const COARSEST_BYTES: u64 = 1 << 30;
/// A held write passes soon afterwards.
pub(crate) const LONGEST_HOLD: Duration = Duration::from_millis(800);

pub(super) struct Overlays<'a> {
    domain: &'a Domain,
    transfer: &'a Transfer,
    socket: PathBuf,
    nodes: Vec<Value>,
    disks: Vec<Nbd>,
    period: u64,
    /// Those of the current period.
    bitmaps: Vec<Nbd>,
    throttles: Throttles,
    longest_hold: Duration,
    held_at: Instant,
}

impl<'a> Overlays<'a> {
    /// Also gives all that the overlays have so far. `None` if the migration allows it later, or not at all.
    pub(super) fn open(
        domain: &'a Domain,
        transfer: &'a Transfer,
        files: &[PathBuf],
        longest_hold: Duration,
    ) -> Result<Option<(Self, Written)>, Failure> {
        if !mirrors::is_far_from_end(domain, transfer)? {
            return Ok(None);
        }
        let all = monitor::nodes(domain)?;
        let node = |file: &PathBuf| {
            let names = monitor::nodes_of(&all, file);
            // A mirror's filter names the same file.
            let is_format = |it: &&Value| it["drv"] == "qcow2" && names.contains(&&it["node-name"]);
            let missing = || Failure::Refused(format!("QEMU has not opened {}", file.display()));
            Ok::<_, Failure>(items(&all).find(is_format).ok_or_else(missing)?["node-name"].clone())
        };
        let mut this = Self {
            domain,
            transfer,
            socket: backup::interim_socket(domain)?,
            nodes: files.iter().map(node).collect::<Result<_, _>>()?,
            disks: Vec::new(),
            period: 0,
            bitmaps: Vec::new(),
            throttles: Throttles::of(domain)?,
            longest_hold: longest_hold.min(LONGEST_HOLD),
            held_at: Instant::now(),
        };
        memory_bitmaps::start_server(domain, &this.socket)?;
        if mirrors::paused(domain, transfer, || this.export())?.is_none() {
            return Ok(None);
        }
        this.disks = this.connect("", Context::Zeros)?;
        let earlier = flagged(&mut this.connect("", Context::Top)?)?;
        Ok(Some((this, earlier)))
    }

    fn export(&mut self) -> Result<(), Failure> {
        // A connection that was lost may have left its exports.
        memory_bitmaps::remove_exports(self.domain, |id| id.starts_with(PREFIX))?;
        remove_bitmaps(self.domain)?;
        self.add_bitmaps(WITNESS, COARSEST_BYTES)?;
        self.add_exports("", |_| ("allocation-depth", true.into()))?;
        self.begin_period().map(drop)
    }

    fn add_bitmaps(&self, name: &str, granularity: u64) -> Result<(), Failure> {
        self.nodes.iter().try_for_each(|node| {
            let arguments = json!({ "node": node, "name": name, "granularity": granularity });
            execute(self.domain, "block-dirty-bitmap-add", arguments).map(drop)
        })
    }

    fn on_bitmaps(&self, command: &str, name: &str) -> Result<(), Failure> {
        let run = |node| execute(self.domain, command, json!({ "node": node, "name": name }));
        self.nodes.iter().try_for_each(|node| run(node).map(drop))
    }

    /// The names of one export of each disk.
    fn exports(&self, suffix: &str) -> Vec<String> {
        (0..self.nodes.len()).map(|index| format!("{PREFIX}-{index}{suffix}")).collect()
    }

    fn add_exports(
        &self,
        suffix: &str,
        option: impl Fn(&Value) -> (&'static str, Value),
    ) -> Result<(), Failure> {
        for (name, node) in self.exports(suffix).iter().zip(&self.nodes) {
            let mut options = json!({ "type": "nbd", "id": name, "name": name, "node-name": node });
            let (key, value) = option(node);
            options[key] = value;
            execute(self.domain, "block-export-add", options)?;
        }
        Ok(())
    }

    fn connect(&self, suffix: &str, context: Context<'_>) -> io::Result<Vec<Nbd>> {
        let open = |name: &String| {
            Nbd::open(UnixStream::connect(&self.socket).map_err(at(&self.socket))?, name, context)
        };
        self.exports(suffix).iter().map(open).collect()
    }

    /// Gives the connections to the previous period's bitmaps.
    fn begin_period(&mut self) -> Result<Vec<Nbd>, Failure> {
        self.period += 1;
        let (suffix, name) = names_of(self.period);
        self.add_bitmaps(&name, BLOCK_BYTES)?;
        // By its name alone, QEMU would export only a bitmap that no longer records.
        self.add_exports(&suffix, |node| ("bitmaps", json!([{ "node": node, "name": name }])))?;
        let bitmaps = self.connect(&suffix, Context::Dirty(&name))?;
        Ok(std::mem::replace(&mut self.bitmaps, bitmaps))
    }

    /// The two periods overlap a little.
    fn change_period(&mut self) -> Result<Written, Failure> {
        let (suffix, name) = names_of(self.period);
        let written = flagged(&mut self.begin_period()?)?;
        let ended = self.exports(&suffix);
        memory_bitmaps::remove_exports(self.domain, |id| ended.iter().any(|it| it == id))?;
        self.on_bitmaps("block-dirty-bitmap-remove", &name).map(|()| written)
    }
}

/// The suffix of a period's exports, and the name of its bitmaps.
fn names_of(period: u64) -> (String, String) {
    (format!("-{period}"), format!("{PREFIX}-{period}"))
}

fn flagged(connections: &mut [Nbd]) -> io::Result<Vec<Vec<Range<u64>>>> {
    connections.iter_mut().map(Nbd::all_flagged).collect()
}

impl RunningDisks for Overlays<'_> {
    type Disk = Nbd;

    fn disks(&mut self) -> &mut [Nbd] {
        &mut self.disks
    }

    fn written(&mut self) -> io::Result<Written> {
        flagged(&mut self.bitmaps)
    }

    fn next_period(&mut self) -> io::Result<Option<Written>> {
        mirrors::paused(self.domain, self.transfer, || self.change_period())
            .map_err(io::Error::other)
    }

    fn watch(&mut self) -> io::Result<()> {
        self.on_bitmaps("block-dirty-bitmap-clear", WITNESS).map_err(io::Error::other)
    }

    fn is_untouched(&mut self) -> io::Result<bool> {
        let nodes = monitor::nodes(self.domain).map_err(io::Error::other)?;
        let bitmaps = items(&nodes).flat_map(|it| items(&it["dirty-bitmaps"]));
        let clear = bitmaps.filter(|it| it["name"] == WITNESS && it["count"] == 0);
        Ok(clear.count() == self.nodes.len())
    }

    fn hold(&mut self) -> io::Result<()> {
        self.held_at = Instant::now();
        if self.transfer.is_unattended() {
            return Ok(());
        }
        self.throttles.hold(self.domain).map_err(io::Error::other)
    }

    fn is_overdue(&self) -> bool {
        self.held_at.elapsed() >= self.longest_hold || self.transfer.is_unattended()
    }

    fn release(&mut self) -> io::Result<()> {
        self.throttles.release(self.domain).map_err(io::Error::other)
    }
}

/// Whether the guest's QEMU can export a bitmap that still records.
pub(super) fn is_possible(domain: &Domain) -> Result<bool, Failure> {
    let version = &execute(domain, "query-version", json!({}))?["qemu"];
    Ok((version["major"].as_u64(), version["minor"].as_u64()) >= (Some(7), Some(1)))
}

/// The socket of a domain that may have leftovers of [`Overlays`].
pub(super) fn leftover_socket(domain: &Domain) -> Option<PathBuf> {
    backup::interim_socket(domain).ok().filter(|it| it.exists())
}

/// Lets the guest and its mirrors go on after an interrupted capture.
pub(super) fn let_go(domain: &Domain) -> Result<(), Failure> {
    let throttles = Throttles::of(domain)?;
    if throttles.were_held() {
        throttles.release(domain)?;
    }
    mirrors::resume(domain)
}

/// Undoes everything. Call it when the migration has ended.
pub(crate) fn close(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    Throttles::of(domain)?.restore(domain)?;
    mirrors::resume(domain)?;
    // Bitmaps that a crash leaves from here on go with their overlays.
    memory_bitmaps::stop_server(domain, socket)?;
    memory_bitmaps::remove_exports(domain, |id| id.starts_with(PREFIX))?;
    remove_bitmaps(domain)?;
    Ok(crate::files::removal::remove_all([socket])?)
}

fn remove_bitmaps(domain: &Domain) -> Result<(), Failure> {
    let nodes = monitor::nodes(domain)?;
    for node in items(&nodes) {
        let names = items(&node["dirty-bitmaps"]).filter_map(|it| it["name"].as_str());
        for name in names.filter(|it| it.starts_with(PREFIX)) {
            let arguments = json!({ "node": node["node-name"], "name": name });
            execute(domain, "block-dirty-bitmap-remove", arguments)?;
        }
    }
    Ok(())
}

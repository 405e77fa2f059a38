//! The migration call: what it is given, and the thread that waits for it.

use std::{
    path::{Path, PathBuf},
    sync::{Weak, atomic::Ordering::Relaxed},
    thread,
    time::Duration,
};

use tokio::sync::oneshot;
use virt::{domain::Domain, sys};

use super::{Migrations, barrier::Barrier, planned_disks::PlannedDisks};
use crate::{
    MigrationOrder, VmId,
    libvirt::{
        api::{
            calls,
            domain::{definition_of, may_throttle, outgoing_job},
            failure::Failure,
            link,
            raw::{
                self,
                Parameter::{Integer, Text, Unsigned},
            },
            sockets::{self, LIBVIRT, MEMORY},
            switchover::{self, Terms},
        },
        hold,
    },
};

/// libvirt's word for "no limit", in MiB per second: its own default.
const UNLIMITED: u64 = (i64::MAX as u64) / (1024 * 1024);

/// By how many per cent a guest is slowed down at first: it has outrun an attempt already. With QEMU's own 20
/// and steps of 10 it takes most of a minute until that helps.
const FIRST_SLOWDOWN: i32 = 40;
/// By how many per cent more in each further step.
const FURTHER_SLOWDOWN: i32 = 20;

/// At which rate, in MiB per second, the memory of a guest is copied that is about to go ahead of it: so slowly that
/// no guest arrives before that. One that did would run without the source's word.
const BEFORE_POST_COPY: u64 = 1;

/// What one thread of QEMU or of the carrier can be expected to carry: 8 Gbit/s.
const BYTES_PER_SEC_PER_CONNECTION: u64 = 1_000_000_000;
const FEWEST_CONNECTIONS: u64 = 4;
/// The carrier takes 64 for a migration.
const MOST_CONNECTIONS: u64 = 32;

/// How often libvirt is asked whether it has locked the VM.
const LOCK_POLL: Duration = Duration::from_millis(5);

fn parallel_connections(capacity: u64) -> i32 {
    capacity.div_ceil(BYTES_PER_SEC_PER_CONNECTION).clamp(FEWEST_CONNECTIONS, MOST_CONNECTIONS)
        as i32
}

/// The terms of the switchover that a call is made with.
pub(super) struct Offer {
    /// The domain is prepared for these.
    pub(super) terms: Terms,
    /// For a second call, if a libvirt or QEMU is too old for those.
    pub(super) otherwise: Terms,
    /// Is told of a refusal, and knows whether the move is still wanted then.
    pub(super) driver: Weak<Migrations>,
}

/// What the two drivers have agreed about a guest's storage.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StoragePlan {
    /// The disks for which all of this holds. `None` if the drivers have agreed on nothing.
    pub(super) planned: Option<PlannedDisks>,
    /// Whether the guest must be paused for the whole migration, because its QEMU would lose writes to its memory.
    pub(super) pauses: bool,
    /// Whether it has shared files, which libvirt refuses on file systems that it does not know to be shared.
    pub(super) sharing_proven: bool,
    /// The socket through which libvirt must reach the destination, in place of the carrier's.
    pub(super) gate: Option<PathBuf>,
    /// The definitions for the destination, where they differ from the source's.
    pub(super) live_xml: Option<String>,
    pub(super) persistent_xml: Option<String>,
    /// The source's definition from which that one was made.
    pub(super) source_xml: Option<String>,
}

/// What `virDomainMigrateToURI3` is called with.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// The socket through which libvirt reaches the destination's libvirt.
    destination: PathBuf,
    memory: String,
    /// MiB per second.
    bandwidth: u64,
    flags: u32,
    /// Those of multifd.
    connections: Option<i32>,
    storage: StoragePlan,
}

impl Call {
    /// The call for an order.
    ///
    /// Never with `UNDEFINE_SOURCE`: what the source keeps is evidence. With `PAUSED`: a copy that starts by
    /// itself may run beside the one it was made from. Only in a post-copy, with which libvirt refuses it, it is
    /// not needed: there the source's guest has stopped for good before the other one starts.
    ///
    /// # Errors
    ///
    /// If the order names no way to the destination, or wants a post-copy with copied disks.
    pub(super) fn new(order: &MigrationOrder) -> Result<Self, String> {
        let mut flags = sys::VIR_MIGRATE_LIVE
            | sys::VIR_MIGRATE_PEER2PEER
            | sys::VIR_MIGRATE_PERSIST_DEST
            | if order.post_copy { sys::VIR_MIGRATE_POSTCOPY } else { sys::VIR_MIGRATE_PAUSED };
        if order.post_copy && order.copy_storage {
            return Err("post-copy needs shared storage".into());
        }
        if order.auto_converge {
            flags |= sys::VIR_MIGRATE_AUTO_CONVERGE;
        }
        let path = |name: &str| {
            let channel = order.channels.iter().find(|channel| channel.name == name);
            channel
                .map(|channel| &channel.path)
                .ok_or_else(|| format!("the request has no channel for {name}"))
        };
        Ok(Self {
            destination: path(LIBVIRT)?.clone(),
            memory: unix(path(MEMORY)?),
            bandwidth: if order.post_copy { BEFORE_POST_COPY } else { UNLIMITED },
            flags,
            connections: None,
            storage: StoragePlan::default(),
        })
    }

    /// Uses multifd if it is given the link's capacity. That ignores libvirt's rate limit, which post-copy depends on.
    pub(super) fn parallel_for(mut self, capacity: Option<u64>) -> Self {
        self.connections =
            capacity.filter(|_| self.bandwidth == UNLIMITED).map(parallel_connections);
        if self.connections.is_some() {
            self.flags |= sys::VIR_MIGRATE_PARALLEL;
        }
        self
    }

    /// libvirt takes all disks for shared, and copies none.
    pub(super) fn with_storage(mut self, storage: StoragePlan) -> Self {
        if let Some(gate) = &storage.gate {
            self.destination.clone_from(gate);
        }
        if storage.sharing_proven || storage.gate.is_some() {
            self.flags |= sys::VIR_MIGRATE_UNSAFE;
        }
        Self { storage, ..self }
    }

    /// Makes the call on a thread and a connection of its own; the receiver gets its result.
    ///
    /// Its own connection, because libvirtd answers only a few requests of one client at a time,
    /// and this one takes as long as the migration.
    pub(super) fn start(
        self,
        uri: String,
        vm: VmId,
        offer: Offer,
    ) -> oneshot::Receiver<Result<(), String>> {
        let (sender, receiver) = oneshot::channel();
        thread::Builder::new()
            .name("libvirt-migrate".into())
            .spawn(move || {
                // Nobody listens any more if the driver was dropped; libvirt goes on regardless.
                let _ = sender.send(self.make(&uri, vm, &offer));
            })
            .expect("a thread for the migration call can be started");
        receiver
    }

    fn make(mut self, uri: &str, vm: VmId, offer: &Offer) -> Result<(), String> {
        let text = |error: virt::error::Error| error.message().to_owned();
        let connection = link::open(uri).map_err(text)?;
        let domain = calls::find(&connection, vm)
            .map_err(text)?
            .ok_or_else(|| "the VM is no longer on this host".to_owned())?;
        if self.flags & sys::VIR_MIGRATE_AUTO_CONVERGE != 0
            && !may_throttle(&domain.xml_desc(0).map_err(text)?)
        {
            self.flags &= !sys::VIR_MIGRATE_AUTO_CONVERGE;
        }
        let result = match self.migrate_as_planned(&domain, vm, offer.terms) {
            Err(Failure::Libvirt(error))
                if offer.terms.bandwidth.is_some()
                    && switchover::may_be_unknown(&domain, &error) =>
            {
                tracing::info!(%vm, reason = error.message(), "from now on QEMU measures the bandwidth for a switchover itself");
                let code = error.code();
                let driver = offer.driver.upgrade().ok_or_else(|| text(error))?;
                driver.bandwidth_refused.store(true, Relaxed);
                offer.otherwise.prepare(&domain).map_err(text)?;
                if !driver.host.activity.moves.is_tentative(vm) {
                    return Err("the migration was aborted".into());
                }
                drop(driver);
                self.migrate_as_planned(&domain, vm, offer.otherwise).inspect_err(|again| {
                    // Then something else was refused.
                    let is_same = matches!(again, Failure::Libvirt(it) if it.code() == code);
                    if let Some(driver) = offer.driver.upgrade().filter(|_| is_same) {
                        driver.bandwidth_refused.store(false, Relaxed);
                    }
                })
            }
            result => result,
        };
        result.map_err(|it| it.to_string())
    }

    /// Migrates the guest, unless it has other disks than planned when libvirt has locked it.
    fn migrate_as_planned(&self, domain: &Domain, vm: VmId, terms: Terms) -> Result<(), Failure> {
        hold::at("migrate");
        let barrier = Barrier::at(sockets::beside(&self.destination, vm, "wait"));
        let uri = format!("qemu+unix:///system?socket={}", barrier.socket().display());
        let closed = barrier.close()?;
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("libvirt-migrate".into());
            let call = thread.spawn_scoped(scope, || self.migrate(domain, &uri, terms))?;
            let checked = self.check_under_lock(domain, || call.is_finished()).transpose();
            // Dropping the barrier makes the migration fail.
            let open = |checked: Result<(), Failure>| {
                checked.and_then(|()| Ok(closed.open(&self.destination)?))
            };
            let checked = checked.map_or(Ok(()), open);
            let called = call.join().expect("the migration call does not panic");
            // libvirt knows only that it could not connect.
            called.or_else(|error| checked.and(Err(error.into())))
        })
    }

    /// `None` if the call ends before libvirt shows its job, and so its lock.
    fn check_under_lock(
        &self,
        domain: &Domain,
        has_ended: impl Fn() -> bool,
    ) -> Result<Option<()>, Failure> {
        while outgoing_job(domain)?.is_none() {
            if has_ended() {
                return Ok(None);
            }
            thread::sleep(LOCK_POLL);
        }
        hold::at("locked");
        let live = domain.xml_desc(0)?;
        self.storage.planned.iter().try_for_each(|it| it.check(&live))?;
        if self
            .storage
            .source_xml
            .as_ref()
            .is_some_and(|it| definition_of(domain).as_ref().ok() != Some(it))
        {
            return Err(Failure::Changed("its definition".into()));
        }
        // libvirt resumes a guest that is paused under this lock, if the migration fails.
        if self.storage.pauses {
            domain.suspend()?;
        }
        Ok(Some(()))
    }

    fn migrate(&self, domain: &Domain, uri: &str, terms: Terms) -> Result<(), virt::error::Error> {
        let slows = self.flags & sys::VIR_MIGRATE_AUTO_CONVERGE != 0;
        let slowdown = |per_cent| slows.then_some(Integer(per_cent));
        let parameters = [
            (sys::VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS, self.connections.map(Integer)),
            (sys::VIR_MIGRATE_PARAM_URI, Some(Text(&self.memory))),
            (sys::VIR_MIGRATE_PARAM_PERSIST_XML, self.storage.persistent_xml.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_DEST_XML, self.storage.live_xml.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_BANDWIDTH, Some(Unsigned(self.bandwidth))),
            (sys::VIR_MIGRATE_PARAM_BANDWIDTH_AVAIL_SWITCHOVER, terms.bandwidth.map(Unsigned)),
            (sys::VIR_MIGRATE_PARAM_AUTO_CONVERGE_INITIAL, slowdown(FIRST_SLOWDOWN)),
            (sys::VIR_MIGRATE_PARAM_AUTO_CONVERGE_INCREMENT, slowdown(FURTHER_SLOWDOWN)),
        ];
        raw::migrate(domain, uri, &parameters, self.flags)
    }
}

fn unix(path: &Path) -> String {
    format!("unix://{}", path.display())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const VM: VmId = VmId([0x11; 16]);

    pub(crate) fn order(copy_storage: bool) -> MigrationOrder {
        let directory = std::path::Path::new("/run/lifeboat");
        MigrationOrder {
            vm: VM,
            channels: crate::libvirt::sockets::at_source(directory, VM),
            max_downtime_ms: 300,
            share: None,
            auto_converge: true,
            post_copy: false,
            copy_storage,
            shut_off: false,
        }
    }

    #[test]
    fn through_the_carrier_everything_goes_over_its_sockets_without_a_limit() {
        let name = "/run/lifeboat/11111111-1111-1111-1111-111111111111";
        assert_eq!(
            Call::new(&order(true)),
            Ok(Call {
                destination: format!("{name}-drv").into(),
                memory: format!("unix://{name}-q"),
                bandwidth: UNLIMITED,
                flags: 1 | 2 | 8 | 32 | 8192,
                connections: None,
                storage: StoragePlan::default(),
            })
        );
    }

    #[test]
    fn no_order_undefines_the_source_or_starts_the_arrival() {
        for (auto_converge, copy_storage) in [(false, false), (true, false), (true, true)] {
            let order = MigrationOrder { auto_converge, ..order(copy_storage) };
            let flags = Call::new(&order).unwrap().flags;
            assert_eq!(flags & (sys::VIR_MIGRATE_UNDEFINE_SOURCE | sys::VIR_MIGRATE_POSTCOPY), 0);
            assert_ne!(flags & sys::VIR_MIGRATE_PAUSED, 0);
        }
    }

    #[test]
    fn before_its_guest_goes_ahead_a_post_copy_hardly_flows() {
        let order = MigrationOrder { post_copy: true, ..order(false) };
        let call = Call::new(&order).unwrap();
        assert_eq!(call.flags & (sys::VIR_MIGRATE_PAUSED | sys::VIR_MIGRATE_UNDEFINE_SOURCE), 0);
        assert_eq!(call.bandwidth, 1);
        assert!(Call::new(&MigrationOrder { copy_storage: true, ..order }).is_err());
    }

    #[test]
    fn an_order_without_its_channels_is_refused() {
        let order = MigrationOrder { channels: Vec::new(), ..order(false) };
        assert_eq!(Call::new(&order), Err("the request has no channel for libvirt".into()));
    }

    #[test]
    fn a_faster_link_gets_more_connections() {
        let connections =
            [0, 10, 100, 800].map(|gbit: u64| parallel_connections(gbit * 125_000_000));
        assert_eq!(connections, [4, 4, 13, 32]);
    }
}

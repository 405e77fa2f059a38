//! The migration call: what it is given, and the thread that waits for it.

use std::{
    path::{Path, PathBuf},
    sync::{Weak, atomic::Ordering::Relaxed},
    thread,
    time::Duration,
};

use tokio::sync::oneshot;
use virt::{domain::Domain, sys};

use super::{Migrations, barrier::Barrier, planned_disks::PlannedDisks, stale_mirrors};
use crate::{
    Direct, MigrationOrder, VmId,
    libvirt::{
        api::{
            calls,
            domain::{may_throttle, outgoing_job},
            failure::Failure,
            link,
            raw::{
                self,
                Parameter::{Integer, Text, Unsigned},
            },
            sockets::{self, DISKS, LIBVIRT, MEMORY},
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
/// The carrier takes 64 for a migration, which must include its disks.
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
    /// The targets of the disks to mirror. Their images exist at the destination.
    pub(super) mirrored: Vec<String>,
    /// Those of them whose zeros are sent as holes. Their images are new and empty.
    pub(super) thin: Vec<String>,
    /// Whether some have backing images, which the destination has too.
    pub(super) top_only: bool,
    /// Whether the guest's writes wait for the mirror.
    pub(super) synchronous: bool,
    /// Whether it has shared files, which libvirt refuses on file systems that it does not know to be shared.
    pub(super) sharing_proven: bool,
    /// The socket through which libvirt must reach the destination, in place of the carrier's.
    pub(super) gate: Option<PathBuf>,
    /// The definitions for the destination, where they differ from the source's.
    pub(super) live_xml: Option<String>,
    pub(super) persistent_xml: Option<String>,
}

/// How libvirt reaches the destination's libvirt.
#[derive(Debug, PartialEq, Eq)]
enum Destination {
    Socket(PathBuf),
    Direct { uri: String },
}

/// What `virDomainMigrateToURI3` is called with.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    destination: Destination,
    memory: Option<String>,
    disks: Option<String>,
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
    /// If the order names no way to the destination, or wants a post-copy that nothing holds back until its guest
    /// goes ahead.
    pub(super) fn new(order: &MigrationOrder) -> Result<Self, String> {
        let mut flags = sys::VIR_MIGRATE_LIVE
            | sys::VIR_MIGRATE_PEER2PEER
            | sys::VIR_MIGRATE_PERSIST_DEST
            | if order.post_copy { sys::VIR_MIGRATE_POSTCOPY } else { sys::VIR_MIGRATE_PAUSED };
        if order.post_copy && (order.direct.is_some() || order.copy_storage) {
            return Err("post-copy needs the carrier and shared storage".into());
        }
        if order.auto_converge {
            flags |= sys::VIR_MIGRATE_AUTO_CONVERGE;
        }
        if let Some(Direct { host, rate }) = &order.direct {
            return Ok(Self {
                destination: Destination::Direct { uri: format!("qemu+tcp://{host}/system") },
                // Else libvirt asks the destination for its name, which may lead nowhere from here.
                memory: Some(format!("tcp://{host}")),
                disks: None,
                bandwidth: (rate / (1024 * 1024)).max(1),
                flags,
                connections: None,
                storage: StoragePlan::default(),
            });
        }
        let path = |name: &str| {
            let channel = order.channels.iter().find(|channel| channel.name == name);
            channel
                .map(|channel| &channel.path)
                .ok_or_else(|| format!("the request has no channel for {name}"))
        };
        let disks = if order.copy_storage { Some(unix(path(DISKS)?)) } else { None };
        Ok(Self {
            destination: Destination::Socket(path(LIBVIRT)?.clone()),
            memory: Some(unix(path(MEMORY)?)),
            disks,
            bandwidth: if order.post_copy { BEFORE_POST_COPY } else { UNLIMITED },
            flags,
            connections: None,
            storage: StoragePlan::default(),
        })
    }

    /// Uses multifd if it is given the link's capacity. That ignores libvirt's rate limit, which post-copy and direct migration depend on.
    pub(super) fn parallel_for(mut self, capacity: Option<u64>) -> Self {
        self.connections =
            capacity.filter(|_| self.bandwidth == UNLIMITED).map(parallel_connections);
        if self.connections.is_some() {
            self.flags |= sys::VIR_MIGRATE_PARALLEL;
        }
        self
    }

    /// Without a list libvirt would mirror every writable disk, shared ones onto themselves. So the flag for
    /// mirroring is set only together with one.
    pub(super) fn with_storage(mut self, storage: StoragePlan) -> Self {
        if storage.mirrored.is_empty() {
            self.disks = None;
        } else {
            self.flags |= if storage.top_only {
                sys::VIR_MIGRATE_NON_SHARED_INC
            } else {
                sys::VIR_MIGRATE_NON_SHARED_DISK
            };
            if storage.synchronous {
                self.flags |= sys::VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES;
            }
        }
        if let Some(gate) = &storage.gate {
            self.destination = Destination::Socket(gate.clone());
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
        let (disks, result) = (&self.storage.mirrored, result.map_err(|it| it.to_string()));
        if result.as_ref().is_err_and(|it| stale_mirrors::are_likely(&domain, disks, it))
            && let Err(failure) = stale_mirrors::remove(&domain, disks)
        {
            tracing::warn!(%vm, %failure, "the mirror of an earlier migration was not removed");
        }
        result
    }

    /// Migrates the guest, unless it has other disks than planned when libvirt has locked it.
    fn migrate_as_planned(&self, domain: &Domain, vm: VmId, terms: Terms) -> Result<(), Failure> {
        hold::at("migrate");
        match &self.destination {
            Destination::Socket(socket) => {
                let barrier = Barrier::at(sockets::beside(socket, vm, "wait"));
                let uri = format!("qemu+unix:///system?socket={}", barrier.socket().display());
                let closed = barrier.close()?;
                self.migrate_beside_check(domain, &uri, terms, |checked| {
                    checked.and_then(|()| Ok(closed.open(socket)?))
                })
            }
            // Nothing can hold this connection back.
            Destination::Direct { uri } => {
                self.migrate_beside_check(domain, uri, terms, |checked| {
                    checked.inspect_err(|_| drop(raw::abort_job(domain)))
                })
            }
        }
    }

    /// `act` gets the result of the check, and lets the migration go on or fail. Without a job, it is only dropped.
    fn migrate_beside_check(
        &self,
        domain: &Domain,
        uri: &str,
        terms: Terms,
        act: impl FnOnce(Result<(), Failure>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("libvirt-migrate".into());
            let call = thread.spawn_scoped(scope, || self.migrate(domain, uri, terms))?;
            let checked = self.check_under_lock(domain, || call.is_finished());
            let checked = checked.transpose().map_or(Ok(()), act);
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
        self.storage.planned.iter().try_for_each(|it| it.check(&live)).map(Some)
    }

    fn migrate(&self, domain: &Domain, uri: &str, terms: Terms) -> Result<(), virt::error::Error> {
        let slows = self.flags & sys::VIR_MIGRATE_AUTO_CONVERGE != 0;
        let slowdown = |per_cent| slows.then_some(Integer(per_cent));
        let mut parameters = vec![
            (sys::VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS, self.connections.map(Integer)),
            (sys::VIR_MIGRATE_PARAM_URI, self.memory.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_DISKS_URI, self.disks.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_PERSIST_XML, self.storage.persistent_xml.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_DEST_XML, self.storage.live_xml.as_deref().map(Text)),
            (sys::VIR_MIGRATE_PARAM_BANDWIDTH, Some(Unsigned(self.bandwidth))),
            (sys::VIR_MIGRATE_PARAM_BANDWIDTH_AVAIL_SWITCHOVER, terms.bandwidth.map(Unsigned)),
            (sys::VIR_MIGRATE_PARAM_AUTO_CONVERGE_INITIAL, slowdown(FIRST_SLOWDOWN)),
            (sys::VIR_MIGRATE_PARAM_AUTO_CONVERGE_INCREMENT, slowdown(FURTHER_SLOWDOWN)),
        ];
        for (name, disks) in [
            (sys::VIR_MIGRATE_PARAM_MIGRATE_DISKS, &self.storage.mirrored),
            (sys::VIR_MIGRATE_PARAM_MIGRATE_DISKS_DETECT_ZEROES, &self.storage.thin),
        ] {
            parameters.extend(disks.iter().map(|disk| (name, Some(Text(disk)))));
        }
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
            channels: crate::libvirt::sockets::at_source(directory, VM, copy_storage),
            max_downtime_ms: 300,
            share: None,
            auto_converge: true,
            post_copy: false,
            copy_storage,
            shut_off: false,
            direct: None,
        }
    }

    #[test]
    fn through_the_carrier_everything_goes_over_its_sockets_without_a_limit() {
        let name = "/run/lifeboat/11111111-1111-1111-1111-111111111111";
        assert_eq!(
            Call::new(&order(true)),
            Ok(Call {
                destination: Destination::Socket(format!("{name}-drv").into()),
                memory: Some(format!("unix://{name}-q")),
                disks: Some(format!("unix://{name}-n")),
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
        let direct = Some(Direct { host: "b1".to_owned(), rate: 1 });
        assert!(Call::new(&MigrationOrder { direct, ..order }).is_err());
    }

    #[test]
    fn a_direct_migration_is_limited_in_whole_mebibytes() {
        for (rate, expect) in [(1, 1), (1024 * 1024, 1), (25_000_000, 23)] {
            let direct = Some(Direct { host: "[fd00::1]".to_owned(), rate });
            let call = Call::new(&MigrationOrder { direct, ..order(false) }).unwrap();
            let uri = "qemu+tcp://[fd00::1]/system".into();
            assert_eq!(call.destination, Destination::Direct { uri });
            assert_eq!((call.bandwidth, call.memory), (expect, Some("tcp://[fd00::1]".to_owned())));
        }
    }

    #[test]
    fn an_order_without_its_channels_is_refused() {
        let order = MigrationOrder { channels: Vec::new(), ..order(false) };
        assert_eq!(Call::new(&order), Err("the request has no channel for libvirt".into()));
    }

    #[test]
    fn disks_are_mirrored_only_by_an_explicit_list() {
        let call = |mirrored| {
            Call::new(&order(true))
                .unwrap()
                .with_storage(StoragePlan { mirrored, ..StoragePlan::default() })
        };
        let (none, one) = (call(Vec::new()), call(vec!["vda".into()]));
        assert_eq!(one.flags & !none.flags, sys::VIR_MIGRATE_NON_SHARED_DISK);
        assert!(none.disks.is_none() && one.disks.is_some());
    }

    #[test]
    fn a_faster_link_gets_more_connections() {
        let connections =
            [0, 10, 100, 800].map(|gbit: u64| parallel_connections(gbit * 125_000_000));
        assert_eq!(connections, [4, 4, 13, 32]);
    }
}

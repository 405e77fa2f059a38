//! The durable records of migrations, protected VMs and replicas.
//!
//! Invariants for a record that cannot be read:
//! - Its VM is not migrated, replicated, recovered or cleaned up after on this host. A handover that has been decided
//!   still completes, since the journal holds that decision.
//! - Other VMs are not held up, but they delete no file that the record may name.

pub(super) mod arrival;
pub(super) mod departure;
pub(super) mod history;
pub(super) mod home;
pub(super) mod protection;
pub(super) mod replica;
pub(super) mod running_time;
pub(super) mod saved_bitmaps;
pub(super) mod stopped;
pub(super) mod test_copy;

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Mutex, MutexGuard},
};

use lifeboat_replica::target;
use lifeboat_store::Error;

use self::{
    arrival::Arrival,
    departure::Departure,
    history::Histories,
    home::{Homes, Overwriting},
    protection::Protections,
    replica::Replica,
    stopped::Stopped,
    test_copy::TestCopy,
};
use crate::{
    VmId,
    files::{local::LocalFiles, provenance::Provenance, store::Store},
    libvirt::{
        api::failure::Failure,
        needs::residents::Use,
        support::{lock, now_ms},
    },
    preflight::Finding,
};

/// A group's points have the time of another host.
const CLOCKS_AGREE_WITHIN_MS: u64 = 60_000;

// What an operator loses by moving a record away.
const INCOMING: &str = "files of the VM's last migration to this host are then not cleaned up";
const OUTGOING: &str =
    "the VM's snapshots may then have to be redefined from state_dir/definitions";
const PROTECTED: &str =
    "then protect the VM again, and check that its guest is not paused or frozen";
const REPLICA: &str = "the VM then has no recovery point until its next round";
const ORIGIN: &str = "the file that it describes then counts as unknown";

pub(crate) fn origin_blocker(error: &Error) -> Finding {
    let problem = format!("a file cannot be received without the record of its origin, {error}");
    Finding::blocker(Error::CODE, problem, error.remedy(ORIGIN))
}

pub(crate) struct Records {
    pub(crate) arrivals: Store<Arrival>,
    pub(crate) departures: Store<Departure>,
    pub(crate) protections: Protections,
    pub(crate) replicas: Store<Replica>,
    pub(crate) histories: Histories,
    pub(crate) copies: Store<TestCopy>,
    pub(crate) homes: Homes,
    pub(crate) overwriting: Store<Overwriting>,
    pub(crate) provenance: Provenance,
    pub(crate) stopped: Stopped,
    host: String,
    admitting: Mutex<()>,
}

impl Records {
    /// The backing and CD-ROM images of each VM that has a test copy.
    pub(crate) fn read_by_copies(&self) -> impl Iterator<Item = (VmId, std::path::PathBuf)> {
        self.copies.vms().into_iter().flat_map(|vm| {
            self.replicas.get(vm).unwrap_or_default().needs.into_iter().map(move |file| (vm, file))
        })
    }

    /// The stores lie beside the directory of the saved `definitions`.
    pub(crate) fn open(definitions: &Path, host: String) -> Self {
        let beside = |name: &str| definitions.with_file_name(name);
        let replicas = Store::open(beside("replicas"));
        Self {
            arrivals: Store::open(beside("incoming")),
            departures: Store::open(beside("outgoing")),
            protections: Protections::open(beside("protected")),
            histories: Histories::open(beside("points"), &replicas),
            replicas,
            copies: Store::open(beside("test-copies")),
            homes: Homes::open(beside("homes")),
            overwriting: Store::open(beside("overwriting")),
            provenance: Provenance::new(beside("origins")),
            stopped: Stopped::of(crate::files::paths::directory(definitions)),
            host,
            admitting: Mutex::default(),
        }
    }

    /// A blocker for each unreadable record that concerns the VM. Does not touch the disk.
    pub(crate) fn blockers(&self, vm: VmId) -> impl Iterator<Item = Finding> {
        let checked = [
            (self.arrivals.check(vm), INCOMING),
            (self.departures.check(vm), OUTGOING),
            (self.protections.check(vm), PROTECTED),
            (self.replicas.check(vm), REPLICA),
        ];
        checked
            .into_iter()
            .filter_map(|(result, loss)| Some(self.blocker("the VM", &result.err()?, loss)))
    }

    /// Fails if the VM has [`Self::blockers`].
    pub(crate) fn check(&self, vm: VmId) -> Result<(), Failure> {
        Failure::unless_clear(self.blockers(vm).take(1))
    }

    /// Whether a replica or an arrival may need files that no readable record names.
    pub(crate) fn hide_uses(&self) -> bool {
        !self.arrivals.faults().is_empty() || !self.replicas.faults().is_empty()
    }

    /// Reads every record again, and reports those that cannot be read.
    pub(crate) fn refresh(&self, name: impl Fn(VmId) -> String) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (faults, loss) in [
            (self.arrivals.refresh(), INCOMING),
            (self.departures.refresh(), OUTGOING),
            (self.protections.refresh(), PROTECTED),
            (self.replicas.refresh(), REPLICA),
        ] {
            for (vm, error) in faults {
                let subject = vm.map_or("every VM".into(), |vm| format!("VM {}", name(vm)));
                findings.push(self.blocker(&subject, &error, loss));
            }
        }
        for (faults, what, loss) in [
            (
                self.histories.records.refresh(),
                "a VM's rounds and earlier recovery points",
                "those points are then lost, and their files stay",
            ),
            (
                self.copies.refresh(),
                "a VM's test recoveries",
                "then destroy its test copy, and delete that copy's files",
            ),
            (
                self.homes.refresh(),
                "the departure and return of a VM that has a manager, volumes or switch ports",
                "a VM that is here gets a new record, and one that is away cannot return to its volumes",
            ),
            (
                self.overwriting.refresh(),
                "a VM's start and its return to its volumes",
                "then do not start the VM here until it has returned",
            ),
        ] {
            let warn = |(_, error): (_, Error)| {
                Finding::warning(
                    Error::CODE,
                    format!("{what} are blocked on {} by {error}", self.host),
                    error.remedy(loss),
                )
            };
            findings.extend(faults.into_iter().map(warn));
        }
        findings.extend(self.provenance.faults().iter().map(origin_blocker));
        findings.extend(self.histories.running_time.check().err().map(|error| {
            let problem =
                format!("recovery points expire late on {} because of {error}", self.host);
            Finding::warning(Error::CODE, problem, error.remedy("it is then written again"))
        }));
        let vms = BTreeSet::from_iter([self.replicas.vms(), self.histories.vms()].concat());
        findings.extend(vms.into_iter().filter_map(|vm| self.point_in_future(vm)));
        findings
    }

    fn point_in_future(&self, vm: VmId) -> Option<Finding> {
        let (replica, history) =
            (self.replicas.get(vm).unwrap_or_default(), self.histories.get(vm));
        let times = history.points.iter().map(|it| it.time_ms);
        let newest = times.chain(replica.point.map(|it| it.time_ms())).max()?;
        let name = if replica.name.is_empty() { history.name } else { replica.name };
        (newest > now_ms() + CLOCKS_AGREE_WITHIN_MS).then(|| {
            Finding::warning(
                "point-in-future",
                format!(
                    "the recovery point {} of {name} on {} is dated in the future, so a clock is or was wrong",
                    target::shown(newest),
                    self.host
                ),
                "check the clocks, and choose points by their order in `lifeboat points`, not by their age",
            )
        })
    }

    fn blocker(&self, subject: &str, error: &Error, loss: &str) -> Finding {
        let host = &self.host;
        let problem = format!(
            "migration, replication and recovery of {subject} are blocked on {host} by {error}"
        );
        Finding::blocker(Error::CODE, problem, error.remedy(loss))
    }

    /// Drops the records of a VM's migrations. All their files stay, and count as unknown.
    pub(crate) fn abandon(&self, vm: VmId) -> Result<(), Failure> {
        if self.departures.contains(vm) {
            self.departures.remove(vm)?;
        }
        if let Some(record) = self.arrivals.get(vm) {
            record.abandon(&self.provenance)?;
            self.arrivals.remove(vm)?;
        }
        Ok(())
    }

    /// The read-only files that the replicas of other VMs need.
    pub(crate) fn replica_uses(&self, except: VmId) -> Vec<Use> {
        let mut uses = Vec::new();
        for vm in self.replicas.vms().into_iter().filter(|vm| *vm != except) {
            let Some(Replica { name, needs, .. }) = self.replicas.get(vm) else { continue };
            uses.extend(needs.into_iter().map(|path| Use {
                vm,
                vm_name: format!("{name} (its replica)"),
                path,
                identity: None,
                writes: false,
                unreadable: false,
            }));
        }
        uses
    }

    /// The space that earlier recovery points and test copies take on a file system.
    pub(crate) fn reclaimable(&self, filesystem: u64) -> u64 {
        let points = self.histories.vms().into_iter().flat_map(|vm| self.histories.get(vm).points);
        let copies = self
            .copies
            .vms()
            .into_iter()
            .filter_map(|vm| self.copies.get(vm))
            .flat_map(|it| it.files);
        let files = points.flat_map(|it| it.images.into_values()).chain(copies);
        target::exclusive_bytes(&LocalFiles, files, filesystem)
    }

    /// Whether a VM is known to write only to copies on this host.
    pub(crate) fn is_independent(&self, vm: VmId) -> bool {
        self.arrivals.get(vm).is_some_and(|arrival| arrival.is_independent)
    }

    pub(crate) fn other_arrivals(&self, vm: VmId) -> Vec<Arrival> {
        self.arrivals
            .vms()
            .into_iter()
            .filter(|other| *other != vm)
            .filter_map(|other| self.arrivals.get(other))
            .collect()
    }

    /// Held from a decision until its reservation is recorded.
    pub(crate) fn admit_alone(&self) -> MutexGuard<'_, ()> {
        lock(&self.admitting)
    }
}

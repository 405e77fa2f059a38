//! The durable records of migrations, protected VMs and replicas.
//!
//! Invariants for a record that cannot be read:
//! - Its VM is not migrated, replicated, recovered or cleaned up after on this host. A handover that has been decided
//!   still completes, since the journal holds that decision.
//! - Other VMs are not held up, but they delete no file that the record may name.

pub(super) mod arrival;
pub(super) mod departure;
pub(super) mod protection;
pub(super) mod replica;

use std::{
    path::Path,
    sync::{Mutex, MutexGuard},
};

use lifeboat_store::Error;

use self::{arrival::Arrival, departure::Departure, protection::Protections, replica::Replica};
use crate::{
    VmId,
    files::{provenance::Provenance, store::Store},
    libvirt::{api::failure::Failure, needs::residents::Use, support::lock},
    preflight::Finding,
};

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
    pub(crate) provenance: Provenance,
    host: String,
    admitting: Mutex<()>,
}

impl Records {
    /// The stores lie beside the directory of the saved `definitions`.
    pub(crate) fn open(definitions: &Path, host: String) -> Self {
        let beside = |name: &str| definitions.with_file_name(name);
        Self {
            arrivals: Store::open(beside("incoming")),
            departures: Store::open(beside("outgoing")),
            protections: Protections::open(beside("protected")),
            replicas: Store::open(beside("replicas")),
            provenance: Provenance::new(beside("origins")),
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
        findings.extend(self.provenance.faults().iter().map(origin_blocker));
        findings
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

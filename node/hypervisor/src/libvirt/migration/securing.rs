//! Makes each step of a migration durable before this host reports it.
//!
//! The other host acts on such a report: a source gives up its copy once the VM has settled, and a destination boots a
//! VM that its source has undefined.
//!
//! Invariants:
//! - A copy is reported as complete only after its files and its definition are synced. That is the only sync in the
//!   guest's pause. It is short, because QEMU has flushed the disks.
//! - An arrival is reported as running only after its NVRAM, which QEMU writes when it resumes, and its autostart are.
//! - A VM that has left is reported as absent only after its removal is.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use tokio::sync::OnceCell;

use super::Migrations;
use crate::{
    Copy, HypervisorError, HypervisorEvent, VmId,
    libvirt::{
        api::calls::{SLOW, refused},
        durable,
        host::started,
        support::lock,
        transfer::overwrite,
    },
};

const SYNC: &str = "sync a VM's files";

/// What has been synced of each VM's current arrival. A restarted daemon syncs again.
#[derive(Default)]
pub(super) struct Secured(Mutex<BTreeMap<VmId, Arc<Steps>>>);

#[derive(Default)]
struct Steps {
    /// A failure is kept: Linux reports lost data only once, so a second sync would succeed.
    received: OnceCell<io::Result<()>>,
    running: OnceCell<()>,
}

impl Secured {
    /// The VM's arrival is over, or another begins.
    pub(super) fn forget(&self, vm: VmId) {
        lock(&self.0).remove(&vm);
    }

    fn of(&self, vm: VmId) -> Arc<Steps> {
        Arc::clone(lock(&self.0).entry(vm).or_default())
    }

    fn is_current(&self, vm: VmId, steps: &Arc<Steps>) -> bool {
        lock(&self.0).get(&vm).is_some_and(|current| Arc::ptr_eq(current, steps))
    }
}

impl Migrations {
    /// Returns once `copy` may be reported.
    pub(crate) async fn secure(&self, vm: VmId, copy: Copy) -> Result<(), HypervisorError> {
        let records = &self.host.records;
        match copy {
            Copy::Paused | Copy::ShutOff | Copy::Running if records.arrivals.contains(vm) => {
                let steps = self.secured.of(vm);
                self.secure_received(vm, &steps).await?;
                if copy == Copy::Running {
                    steps.running.get_or_try_init(|| started::secure(&self.host, vm)).await?;
                }
                Ok(())
            }
            Copy::Absent if records.departures.contains(vm) => {
                let synced = self.sync(durable::sync_definitions).await?;
                synced.map_err(|error| refused(SYNC, error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// libvirt has received all of a guest. Publishes that once it is durable, unless the copy has changed by then.
    pub(super) fn announce_arrival(self: &Arc<Self>, vm: VmId) {
        let (this, steps) = (Arc::clone(self), self.secured.of(vm));
        self.host.client.runtime.spawn(async move {
            if let Err(error) = this.secure_received(vm, &steps).await {
                return tracing::error!(%vm, %error, "its copy does not count as complete");
            }
            let is_waiting = this.host.activity.unresumed.waited(vm).is_some();
            if is_waiting && this.secured.is_current(vm, &steps) {
                this.host.subscribers.publish(&HypervisorEvent::Arrived(vm));
            }
        });
    }

    async fn secure_received(&self, vm: VmId, steps: &Steps) -> Result<(), HypervisorError> {
        let sync = || async {
            let record = self.host.records.arrivals.get(vm);
            let uses = record.iter().flat_map(|it| it.uses());
            let files = Vec::from_iter(uses.filter(|it| it.writes).map(|it| it.path));
            // In this order, because a definition that survives a power cut stands for a complete copy.
            let host = Arc::clone(&self.host);
            self.sync(move || {
                durable::sync_files(files).and_then(|()| durable::sync_definitions())?;
                overwrite::finish(&host, vm)
            })
            .await
        };
        let synced = steps.received.get_or_try_init(sync).await?;
        synced.as_ref().map_err(|error| refused(SYNC, error.to_string())).copied()
    }

    /// The outer error is a timeout.
    async fn sync(
        &self,
        work: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> Result<io::Result<()>, HypervisorError> {
        let done = self.host.client.storage.run(SLOW, work).await;
        done.map_err(|_| refused(SYNC, "their storage does not answer"))
    }
}

//! The driver's [`Preflight`] calls.

use std::{io, sync::Arc, time::Duration};

use super::{
    LibvirtHypervisor, admission,
    calls::{self, Failure, refused},
    host_checks,
    list::refuse_if_it_hangs,
    needs::{Manifest, describe},
    records, sockets,
    transfer::{arrival::Absence, conclude::conclude},
};
use crate::{
    Channel, HypervisorError, HypervisorEvent, VmId,
    preflight::{Assessment, Finding, PROBE_SECONDS, Preflight, Requirements},
};

#[async_trait::async_trait]
impl Preflight for LibvirtHypervisor {
    async fn check_host(&self) -> Vec<Finding> {
        let checked = self.0.on_storage("check the host", |inner, connection| {
            host_checks::run(&inner.config, connection)
        });
        let failed = |error: HypervisorError| {
            vec![Finding::blocker(
                "libvirt-unavailable",
                error.to_string(),
                "check that libvirt runs and that its storage pools respond",
            )]
        };
        checked.await.unwrap_or_else(failed)
    }

    fn check_records(&self) -> Vec<Finding> {
        records::refresh(&self.0)
    }

    async fn requirements(&self, vm: VmId) -> Result<Requirements, HypervisorError> {
        let described =
            self.0.on_storage_once(vm, "examine a VM's files", move |inner, connection| {
                let Some(domain) = calls::find(connection, vm)? else { return Ok(None) };
                refuse_if_it_hangs(&domain)?;
                let mut manifest = describe::manifest(inner, &domain, vm)?;
                describe::disregard_merges(&mut manifest);
                inner.estimates.measure(&manifest);
                let probes = describe::add_evidence(inner, &domain, &mut manifest, &inner.probes)?;
                describe::add_digests(inner, &mut manifest, &inner.estimates.compared(vm))?;
                inner.runtime.spawn(async move {
                    tokio::time::sleep(Duration::from_secs(PROBE_SECONDS)).await;
                    // Removing them waits for their storage.
                    let _ = std::thread::Builder::new().spawn(move || drop(probes));
                });
                serde_json::to_value(manifest)
                    .map(Some)
                    .map_err(|error| Failure::Refused(error.to_string()))
            });
        described.await?.map(Requirements::new).ok_or(HypervisorError::NoSuchVm(vm))
    }

    async fn assess(&self, requirements: Requirements) -> Result<Assessment, HypervisorError> {
        let what = "check whether a VM can run here";
        let manifest: Manifest =
            serde_json::from_value(requirements.manifest).map_err(|error| {
                refused(what, format!("{error}; run the same lifeboat version on both hosts"))
            })?;
        let assessed = self.0.on_storage_once(manifest.vm, what, move |inner, connection| {
            Ok(admission::decide(inner, connection, &manifest)?.assessment)
        });
        assessed.await
    }

    fn learn(&self, vm: VmId, assessments: &[Assessment]) {
        let before = self.0.estimates.bytes(vm);
        self.0.estimates.learn(vm, assessments);
        if self.0.estimates.bytes(vm) != before {
            self.0.subscribers.publish(&HypervisorEvent::Changed(vm));
        }
    }

    fn confine(&self, channels: &mut [Channel], vm: VmId, name: &str) -> io::Result<()> {
        let directory = self.0.config.run_directory.join("lifeboat");
        sockets::confine(channels, &directory, vm, name);
        sockets::create_directory(&directory)
    }

    fn shares_disks(&self, vm: VmId) -> bool {
        !self.0.incoming.is_independent(vm)
    }

    fn unconcluded(&self) -> Vec<VmId> {
        let mut vms = [self.0.incoming.vms(), self.0.departures.vms()].concat();
        vms.sort_unstable();
        vms.dedup();
        vms
    }

    async fn conclude(&self, vm: VmId) -> Result<(), HypervisorError> {
        conclude(Arc::clone(&self.0), vm, Absence::Unexplained).await
    }
}

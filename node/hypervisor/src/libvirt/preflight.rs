//! The driver's [`Preflight`] calls.

use std::{io, sync::Arc, time::Duration};

use crate::{
    Channel, HypervisorError, HypervisorEvent, VmId,
    libvirt::{
        LibvirtHypervisor, admission,
        api::{
            calls::{self, refused},
            domain::refuse_if_it_hangs,
            failure::Failure,
            sockets,
        },
        host::{describe, homes, host_checks, residents::Freshness, volumes},
        migration::conclude::conclude,
        needs::{Manifest, exposure::Exposure, volumes::Measures},
        records::arrival::Absence,
    },
    preflight::{Assessment, DisksAtRisk, Finding, Preflight, Requirements},
};

const PORTS_FRESH_FOR: Duration = Duration::from_secs(20);

/// What a source tells a destination that is to assess its VM.
#[derive(serde::Serialize, serde::Deserialize)]
struct Offer {
    #[serde(flatten)]
    manifest: Manifest,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    way_back: Vec<Finding>,
    #[serde(default)]
    exposure: Option<Exposure>,
    /// What the source has found that would keep the VM from booting again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    boot: Vec<Finding>,
    /// For a destination at another site.
    #[serde(default, skip_serializing_if = "Measures::is_empty")]
    measures: Measures,
}

#[async_trait::async_trait]
impl Preflight for LibvirtHypervisor {
    async fn check_host(&self) -> Vec<Finding> {
        let checked =
            self.host.client.on_storage(&self.host, "check the host", |host, connection| {
                let unconfined = Finding::warning(
                    "unconfined",
                    "this host runs any definition that a member sends, so a member's key amounts to root here",
                    "allow what doctor reports under this code, set enforce = true in [confine], and reload",
                );
                let mut findings = host_checks::run(host, connection)?;
                findings.extend((!host.settings().confinement.enforce).then_some(unconfined));
                Ok(findings)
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

    fn reconfigure(&self, settings: crate::preflight::Settings) {
        if *self.host.settings() != settings {
            self.host.reconfigure(settings);
            // They say which disks are volumes, and have the mappings.
            let vms = self.host.listed.present().unwrap_or_default();
            vms.into_iter().for_each(|vm| self.replication.note_event(vm));
        }
    }

    fn check_records(&self) -> Vec<Finding> {
        let name = |vm| self.host.listed.vm(vm).map_or(vm.to_string(), |known| known.name);
        self.host.records.refresh(name).into_iter().chain(self.host.at_risk.refresh()).collect()
    }

    async fn requirements(&self, vm: VmId) -> Result<Requirements, HypervisorError> {
        let probes = Arc::clone(&self.probes);
        let described = self.host.client.on_storage_once(
            &self.host,
            vm,
            "examine a VM's files",
            move |host, connection| {
                let Some(domain) = calls::find(connection, vm)? else { return Ok(None) };
                refuse_if_it_hangs(&domain)?;
                let mut manifest = describe::manifest(host, &domain, vm)?;
                super::replicas::overlaid::anticipate(host, &domain, &mut manifest)?;
                describe::disregard_merges(&mut manifest);
                homes::record(host, &domain, &mut manifest, PORTS_FRESH_FOR)?;
                let (measures, mut on_files) = (
                    volumes::measure(host, connection, &manifest, volumes::FOR_FORECASTS),
                    manifest.clone(),
                );
                on_files.put_on_files(&measures)?;
                host.estimates.measure(&on_files);
                describe::renew_protection(host, &mut on_files);
                if let Some((own, other)) = manifest.protection.as_mut().zip(on_files.protection) {
                    own.untracked.extend(other.untracked);
                }
                let probes = describe::add_evidence(
                    host,
                    &domain,
                    &mut manifest,
                    &probes,
                    Freshness::Recent,
                )?;
                let compared = host.estimates.compared(vm);
                describe::add_digests(host, &mut manifest, &compared, std::time::Instant::now())?;
                describe::hold_for_checks(host, probes);
                // These are only warnings, which must not keep the VM from leaving.
                let way_back = admission::confinement::review_return(host, connection, &manifest)
                    .unwrap_or_default();
                let exposure = Some(describe::exposure(host, &manifest)?);
                let boot = admission::boot::deleted_files(&manifest)?;
                serde_json::to_value(Offer { manifest, way_back, exposure, boot, measures })
                    .map(Some)
                    .map_err(|error| Failure::Refused(error.to_string()))
            },
        );
        described.await?.map(Requirements::new).ok_or(HypervisorError::NoSuchVm(vm))
    }

    fn page_sources(
        &self,
        vm: Option<VmId>,
    ) -> Option<std::collections::BTreeMap<std::path::PathBuf, bool>> {
        use super::host::page_sources::{of, of_replicas};
        vm.map_or_else(|| Some(of_replicas(&self.host)), |vm| of(&self.host, vm))
    }

    async fn assess(&self, requirements: Requirements) -> Result<Assessment, HypervisorError> {
        let what = "check whether a VM can run here";
        let Offer { mut manifest, way_back, exposure, boot, measures } =
            serde_json::from_value(requirements.manifest).map_err(|error| {
                refused(what, format!("{error}; run the same lifeboat version on both hosts"))
            })?;
        let assessed = self.host.client.on_storage_once(
            &self.host,
            manifest.vm,
            what,
            move |host, connection| {
                if manifest.needs_files_at(&host.settings().site) {
                    manifest.put_on_files(&measures)?;
                }
                let mut assessment = admission::forecast(host, connection, &manifest)?;
                assessment.way_back.extend(way_back);
                if let Some(exposure) = exposure {
                    exposure.add_to(&mut assessment, &manifest, &host.settings().site);
                }
                admission::boot::rule_out_restart(&mut assessment, &boot);
                assessment.quota_left = super::replicas::quota::left(host);
                Ok(assessment)
            },
        );
        assessed.await
    }

    fn learn(&self, vm: VmId, assessments: &[Assessment]) {
        let before = self.host.estimates.bytes(vm);
        self.host.estimates.learn(vm, assessments);
        if self.host.estimates.bytes(vm) != before {
            self.host.subscribers.publish(&HypervisorEvent::Changed(vm));
        }
    }

    fn confine(&self, channels: &mut [Channel], vm: VmId, name: &str) -> io::Result<()> {
        let directory = self.host.config.run_directory.join("lifeboat");
        sockets::confine(channels, &directory, vm, name);
        sockets::create_directory(&directory)
    }

    fn shares_disks(&self, vm: VmId) -> bool {
        !self.host.records.is_independent(vm)
    }

    fn disks_at_risk(&self) -> DisksAtRisk {
        self.host.at_risk.all()
    }

    fn unconcluded(&self) -> Vec<VmId> {
        let mut vms = [self.host.activity.arriving(), self.host.records.departures.vms()].concat();
        vms.sort_unstable();
        vms.dedup();
        vms
    }

    async fn conclude(&self, vm: VmId) -> Result<(), HypervisorError> {
        conclude(Arc::clone(&self.migrations), vm, Absence::Unexplained).await
    }
}

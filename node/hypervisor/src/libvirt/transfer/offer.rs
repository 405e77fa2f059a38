//! The destination's answer to an offer.

use virt::connect::Connect;

use super::{Acceptance, Answer, Offer};
use crate::{
    VmId,
    files::channel::FileChannel,
    libvirt::{
        admission::{self, Decision},
        api::failure::Failure,
        host::Host,
        needs::Manifest,
        records::arrival::Arrival,
    },
    preflight::Disposition,
};

/// Accepts an offer or fails. For a migration, it reserves the paths and the space first. Also gives the offer's
/// `is_resumable`.
pub(super) fn accept(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    channel: &FileChannel,
    is_round: bool,
) -> Result<(Manifest, Decision, bool), Failure> {
    loop {
        let Offer::V1 { manifest, exposure, is_resumable } = channel.receive()?;
        if manifest.vm != vm || manifest.is_round() != is_round {
            return Err(Failure::Refused(
                "the offer is for another VM than the reservation".into(),
            ));
        }
        if !is_round && !manifest.is_on_files() && manifest.needs_files_at(&host.settings().site) {
            channel.send(&Answer::OnFiles)?;
            continue;
        }
        let alone = host.records.admit_alone();
        let decision = admission::decide(host, connection, &manifest)?;
        let mut assessment = decision.assessment.clone();
        Failure::unless_clear(assessment.findings.clone())?;
        if assessment.is_provisional() {
            drop(alone);
            let compared = assessment
                .files
                .into_iter()
                .filter(|file| file.disposition == Disposition::Comparing);
            channel.send(&Answer::Compare(compared.map(|file| file.source).collect()))?;
            continue;
        }
        if !is_round {
            host.records
                .arrivals
                .put(vm, &Arrival::new(&manifest, &decision.actions, decision.comes_home))?;
        }
        drop(alone);
        if let Some(exposure) = exposure.filter(|_| !is_round) {
            exposure.add_to(&mut assessment, &manifest, &host.settings().site);
            host.at_risk.note(vm, &exposure.host, &assessment.disks_at_risk);
        }
        channel.send(&Answer::Accept(Box::new(Acceptance {
            assessment,
            rewrite: decision.rewrite.clone(),
            pipelines: true,
        })))?;
        return Ok((manifest, decision, is_resumable));
    }
}

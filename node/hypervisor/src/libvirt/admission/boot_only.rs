//! Tells what concerns only a VM's next boot, or only its running guest, from what concerns its data.
//!
//! A round stores a definition and never gives it to libvirt. A recovery and its test check it again before they do.

use virt::connect::Connect;

use super::{Decision, Proof, boots_with_its_disks, examine};
use crate::{
    libvirt::{
        api::failure::Failure,
        host::{Host, residents::Freshness},
        needs::{Item, Manifest, placement::Action},
    },
    preflight::{Disposition, FileDecision, Finding},
};

/// For a round that is refused as a whole: the decision about its data alone, if that passes.
pub(super) fn decide_data(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    freshness: Freshness,
) -> Result<Option<Decision>, Failure> {
    let examine_items = |is_chosen: &dyn Fn(&Item) -> bool| {
        let mut bare = Manifest { live_xml: None, persistent_xml: None, ..manifest.clone() };
        bare.retain_items(is_chosen);
        examine(host, connection, &bare, Proof::Trial, freshness)
    };
    let mut refused = Vec::new();
    for (index, item) in manifest.items.iter().enumerate().filter(|(_, it)| it.is_in_drive()) {
        if !examine_items(&|it| it.name == item.name)?.assessment.passes() {
            refused.push((index, item));
        }
    }
    let mut decision = examine_items(&|item| refused.iter().all(|(_, it)| it.name != item.name))?;
    // Items with the same name would leave the actions out of step with the manifest.
    if !decision.assessment.passes()
        || decision.actions.len() + refused.len() != manifest.items.len()
    {
        return Ok(None);
    }
    for (index, item) in refused {
        decision.actions.insert(index, Action::Blocked);
        decision.assessment.files.insert(index, left_out(item));
    }
    let findings = examine(host, connection, &at_next_boot(manifest), Proof::Trial, freshness)?
        .assessment
        .findings;
    let warning = |Finding { code, problem, fix, .. }| {
        Finding::warning(&code, format!("its present definition cannot boot there: {problem}"), fix)
    };
    decision.unbootable = findings.into_iter().filter(|it| it.blocks).map(warning).collect();
    Ok(Some(decision))
}

/// Whether only a CD-ROM that the next boot does not need keeps the VM from a restart.
pub(super) fn allows_restart(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    freshness: Freshness,
) -> Result<bool, Failure> {
    let next = at_next_boot(manifest);
    Ok(manifest.run.is_some()
        && next.items.len() < manifest.items.len()
        && manifest.snapshots.is_none()
        && boots_with_its_disks(manifest)
        && examine(host, connection, &next, Proof::Capabilities, freshness)?
            .assessment
            .allows_restart)
}

fn at_next_boot(manifest: &Manifest) -> Manifest {
    let (mut next, unneeded) = (manifest.clone(), manifest.live_only_media());
    next.retain_items(|item| !unneeded.contains(&item.name));
    next.live_xml.take_if(|_| manifest.persistent_xml.is_some());
    next
}

fn left_out(item: &Item) -> FileDecision {
    FileDecision {
        source: item.name.clone(),
        destination: item.name.clone(),
        disposition: Disposition::Blocked,
        writable: false,
        bytes: 0,
        filesystem: None,
        replica: false,
    }
}

//! Tells what concerns only a VM's next boot, or only its running guest, from what concerns its data.
//!
//! A round stores a definition and never gives it to libvirt. A recovery and its test check it again before they do.

use std::collections::BTreeSet;

use virt::connect::Connect;

use super::{Decision, boots_with_its_disks, examine};
use crate::{
    libvirt::{
        api::{failure::Failure, xml},
        host::Host,
        needs::{
            Item, Manifest,
            placement::Action,
            references::{self, Reference},
        },
    },
    preflight::{Disposition, FileDecision, Finding},
};

/// For a round that is refused as a whole: the decision about its data alone, if that passes.
pub(super) fn decide_data(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
) -> Result<Option<Decision>, Failure> {
    let examine_items = |items: Vec<Item>| {
        let bare = Manifest { live_xml: None, persistent_xml: None, items, ..manifest.clone() };
        examine(host, connection, &bare)
    };
    let (mut taken, mut refused) = (Vec::new(), Vec::new());
    for (index, item) in manifest.items.iter().enumerate() {
        if item.is_in_drive() && !examine_items(vec![item.clone()])?.assessment.passes() {
            refused.push((index, item));
        } else {
            taken.push(item.clone());
        }
    }
    let mut decision = examine_items(taken)?;
    if !decision.assessment.passes() {
        return Ok(None);
    }
    for (index, item) in refused {
        decision.actions.insert(index, Action::Blocked);
        decision.assessment.files.insert(index, left_out(item));
    }
    let findings = examine(host, connection, &at_next_boot(manifest)?)?.assessment.findings;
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
) -> Result<bool, Failure> {
    let next = at_next_boot(manifest)?;
    Ok(manifest.run.is_some()
        && next.items.len() < manifest.items.len()
        && manifest.snapshots.is_none()
        && boots_with_its_disks(manifest)
        && examine(host, connection, &next)?.assessment.allows_restart)
}

fn at_next_boot(manifest: &Manifest) -> Result<Manifest, Failure> {
    let mut next = manifest.clone();
    if let Some(text) = &manifest.persistent_xml {
        let named = references::of_domain(xml::parse(text)?.root_element(), &manifest.pools);
        let named = BTreeSet::from_iter(named.iter().filter_map(Reference::name));
        next.items.retain(|item| !item.is_in_drive() || named.contains(&item.name));
        next.live_xml = None;
    }
    Ok(next)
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

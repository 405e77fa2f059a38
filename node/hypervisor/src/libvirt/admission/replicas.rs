//! What replicas add to a destination's decision about a VM.

use std::{collections::BTreeSet, path::PathBuf};

use super::{presence, space};
use crate::{
    VmId,
    files::{paths, status::allocated_at},
    libvirt::{
        disks::{overlay, retired},
        host::Host,
        needs::{
            self, Item, Kind, Manifest, Purpose, Role, Travelling, placement::Action, pools::Pool,
        },
        records::replica,
    },
    preflight::{Finding, Mapping},
};

/// Device state is held in memory. Firmware variables take up to 64 MiB.
pub(crate) const LARGEST_STATE: u64 = 128 << 20;

/// Destination: has the VM's writable disks go to its replica, in a round or if a migration finds one here.
pub(crate) fn use_replica(
    host: &Host,
    manifest: &Manifest,
    mapping: &Mapping,
    actions: &mut [Action],
    findings: &mut Vec<Finding>,
) {
    let replica = host.records.replicas.get(manifest.vm);
    let unavailable = replica.as_ref().and_then(|it| presence::check(host, manifest.vm, it));
    let mut placements = actions.iter().filter_map(Action::placement);
    let in_round = unavailable.clone().filter(|_| manifest.is_round());
    findings.extend(
        in_round.or_else(|| placements.find_map(|to| presence::check_target(host, &to.path))),
    );
    let Some(Travelling { purpose, pending, terms, .. }) = &manifest.protection else { return };
    let decided = || manifest.items.iter().zip(actions.iter());
    let obstacle =
        decided().find_map(|(item, action)| Some((item, obstacle(manifest, item, action)?)));
    // Its kept disks then seed the replica.
    let returns = terms.as_ref().is_some_and(|it| it.host == host.settings().host)
        && retired::exists(&host.config.definitions, manifest.vm);
    match (purpose, obstacle) {
        (Purpose::Round, None) => {}
        (Purpose::Round, Some((item, why))) => {
            return findings.push(Finding::blocker(
                "replica-unsupported",
                format!("{} cannot have a replica: {why}", item.name),
                "move it to shared storage, or make it a plain raw or qcow2 file",
            ));
        }
        (Purpose::Migration, None)
            if (replica.is_some() || returns)
                && unavailable.is_none()
                && decided().all(|(item, action)| suits_migration(item, mapping, action)) => {}
        _ => return,
    }
    let point = replica.and_then(|replica| replica.point);
    for (item, action) in manifest.items.iter().zip(actions) {
        let Action::Copy(to) = action else { continue };
        if item.writable && item.role == Role::Disk {
            let backing = item.backing.as_ref().map(|name| mapping.path(name.as_ref()));
            let file = replica::file_of(manifest.vm, &to.path, item, backing.as_deref());
            let with_data = point.iter().filter(|it| !it.described.blank.contains(&item.name));
            let is_held = with_data.flat_map(|point| &point.disks).any(|held| held.file == file);
            let has_seed = terms.as_ref().is_some_and(|it| it.has_seed) && manifest.is_round();
            let own = to.occupant.as_ref().filter(|it| it.own || has_seed).map_or(0, |it| it.bytes);
            to.bytes = match pending.get(&item.name) {
                _ if manifest.is_blank(item) => 0,
                Some(bytes) if is_held && file.exists() => to.bytes.min(*bytes),
                _ => to.bytes.saturating_sub(allocated_at(&file).max(own)),
            }
            .max(1);
            if is_held && file.exists() {
                findings.extend(space::check_delta(to, |id| host.records.reclaimable(id)));
            }
            to.replica = Some(file);
        }
    }
}

/// The read-only files that a VM's replica has on this host. They make way when the VM's own have changed.
#[derive(Default)]
pub(super) struct Earlier {
    pub(super) files: BTreeSet<PathBuf>,
    /// The VMs whose replicas come from the same host, and so mean the same file by a path.
    pub(super) neighbours: BTreeSet<VmId>,
    /// The VMs whose first round has not completed. The files that they need may still be on their way.
    pub(super) seeding: BTreeSet<VmId>,
    /// The disks that this host has kept when the VM was recovered elsewhere.
    pub(super) kept_disks: BTreeSet<PathBuf>,
    /// See [`Host::images_read_by`].
    pub(super) read: BTreeSet<PathBuf>,
}

impl Earlier {
    pub(super) fn of(host: &Host, vm: VmId, pools: &[Pool]) -> Self {
        let replicas = &host.records.replicas;
        let source = |vm: VmId| Some(replicas.get(vm)?.source?.host);
        let is_seeding = |other: &VmId| {
            replicas.get(*other).is_some_and(|it| it.point.is_none())
                && host.listed.vm(*other).is_none()
        };
        let seeding = replicas.vms().into_iter().filter(is_seeding).collect();
        let kept_disks = retired::disks(&host.config.definitions, vm, pools);
        let read = host.images_read_by(vm);
        let Some(own) = replicas.get(vm) else {
            return Self { seeding, kept_disks, read, ..Self::default() };
        };
        let from = own.source.map(|terms| terms.host);
        let is_neighbour = |other: &VmId| {
            source(*other) == from
                && !host.activity.is_migrating(*other)
                && host.listed.vm(*other).is_none()
        };
        Self {
            seeding,
            kept_disks,
            read,
            files: &own.needs | &own.needed,
            neighbours: replicas.vms().into_iter().filter(is_neighbour).collect(),
        }
    }
}

/// Why an item keeps its VM from having a replica.
fn obstacle(manifest: &Manifest, item: &Item, action: &Action) -> Option<&'static str> {
    let local = item.local().filter(|_| item.writable && action.placement().is_some())?;
    let names_backing =
        |one: &Item| one.header().is_some_and(|header| header.backing_file.is_some());
    let mut chain = [item].into_iter().chain(manifest.backing_chain(item));
    if local.kind != Kind::File && !(manifest.is_round() && item.role == Role::Disk) {
        Some("it is a block device")
    } else if needs::is_state(item) {
        (local.size > LARGEST_STATE).then_some("it is device state of more than 128 MiB")
    } else if item.role != Role::Disk {
        None
    } else if item.name.ends_with(overlay::SUFFIX) {
        Some("it is a temporary overlay that has not been merged yet")
    } else if manifest.items.iter().any(|other| other.backing.as_ref() == Some(&item.name)) {
        Some("it is written to, and backs another image too")
    } else if item.encrypted || manifest.backing_chain(item).any(|one| one.encrypted) {
        Some("QEMU encrypts it")
    } else {
        let differs = |one: &Item| {
            one.local().is_some()
                && !one.backing_in_header
                && (one.backing.is_some() || names_backing(one))
        };
        chain.any(differs).then_some("its definition and its header give different backing images")
    }
}

fn suits_migration(item: &Item, mapping: &Mapping, action: &Action) -> bool {
    match action {
        // The replica must stay a recovery point while a volume is overwritten.
        Action::Restore(_) | Action::Unneeded => false,
        _ if item.role != Role::Disk => true,
        Action::Shared => true,
        Action::Identical(_) => !item.writable,
        // The replica would be opened before its backing image has replaced the file.
        Action::Copy(to) if !item.writable => to.occupant.is_none(),
        Action::Copy(to) if item.changing => {
            let named = paths::resolve(&overlay::path(&mapping.path(item.path())));
            named.is_ok_and(|named| named == overlay::path(&to.path))
        }
        // A file copy keeps internal snapshots.
        Action::Copy(_) => item.header().is_none_or(|header| header.snapshots == 0),
        Action::Comparing | Action::Blocked => !item.writable,
    }
}

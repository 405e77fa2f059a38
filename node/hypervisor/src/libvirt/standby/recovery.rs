//! Defines a lost host's VM here, from its replica or on shared storage.
//!
//! The source cannot prove anything any more, so a file that the VM writes to is used only on evidence that was
//! recorded before.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use virt::connect::Connect;

use super::{
    definitions::Described,
    protection::Protection,
    replica::{self, Held, Point, Replica},
    upkeep,
};
use crate::{
    VmId,
    files::{
        access, at, if_present, paths, sharing,
        status::{self, Filesystem},
    },
    libvirt::{
        Inner,
        admission::{self, Decision},
        calls::{self, Failure},
        domain::{self, definition_of},
        needs::{
            Backend, Declared, Item, Kind, Local, Manifest, Role, pools::Pool, residents::Use,
            survey,
        },
        snapshots,
        transfer::{
            arrival::{Arrival, dated},
            staging,
        },
    },
    preflight::Finding,
    standby::{Definition, Prospect},
};

/// A round's merge cannot be interrupted.
const TURN_WITHIN: Duration = Duration::from_secs(600);
const CODE: &str = "recovery-failed";

struct Plan {
    described: Described,
    replica: Replica,
    decision: Decision,
    prospect: Prospect,
}

pub(super) fn check(
    inner: &Inner,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
) -> Result<Prospect, Failure> {
    Ok(plan(inner, connection, vm, kept)?.prospect)
}

fn plan(
    inner: &Inner,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
) -> Result<Plan, Failure> {
    let replica = inner.standby.replicas.get(vm).unwrap_or_default();
    let point = replica.point.as_ref();
    let with_disks = point.filter(|point| !point.disks.is_empty());
    let kept = kept.map(Described::from_definition).transpose()?;
    let latest = kept.as_ref().map(|kept| kept.summary.clone());
    // Only a recovery point's own definition is known to fit its disks.
    let described = with_disks.map(|point| point.described.clone()).or(kept);
    let mut described =
        described.or(point.map(|point| point.described.clone())).ok_or_else(|| {
            Failure::Refused("no reachable host has its definition or a complete replica".into())
        })?;
    if let Some(latest) = latest {
        (described.summary.is_active, described.summary.priority) =
            (latest.is_active, latest.priority);
    }
    if described.manifest.vm != vm {
        return Err(Failure::Refused("the definition is of another VM".into()));
    }

    let machine = Manifest { items: Vec::new(), ..described.manifest.clone() };
    let decision = admission::decide(inner, connection, &machine)?;
    let mut findings = decision.assessment.findings.clone();
    if super::is_migrating(inner, vm) || calls::find(connection, vm)?.is_some() {
        let fix = "if a paused copy waits there, resume it with `lifeboat cancel --declare-dead`; otherwise try again shortly";
        findings.push(Finding::blocker(CODE, "the host has the VM, or part of its migration", fix));
    }
    if let Some(damage) = point.and_then(Point::damage) {
        let problem = format!("its replica is no longer a recovery point: {damage}");
        findings.push(Finding::blocker(
            "replica-damaged",
            problem,
            "inspect the file, and start the VM by hand if it is sound",
        ));
    }
    let mut uses = admission::uses(inner, connection, vm, &Pool::all(connection)?)?;
    uses.extend(inner.incoming.others(vm).iter().flat_map(Arrival::uses));
    let files = Files { described: &described, replica: &replica, uses: &uses };
    for item in &described.manifest.items {
        findings.extend(files.check(item, &decision.rewrite.mapping.path(item.path())));
    }
    let is_shared =
        |item: &Item| item.writable && item.role == Role::Disk && files.held(item).is_none();
    if with_disks.is_some() && described.manifest.items.iter().any(is_shared) {
        let problem = "its disks on shared storage are newer than those from the replica";
        findings.push(Finding::warning("disks-differ-in-age", problem, "check the guest's data"));
    }
    let prospect = Prospect {
        summary: described.summary.clone(),
        data_age_ms: with_disks.map(Point::age_ms),
        quiesced: with_disks.is_some_and(|point| point.quiesced),
        findings,
        migration: None,
    };
    Ok(Plan { described, replica, decision, prospect })
}

/// What the decisions about one VM's files are based on.
struct Files<'a> {
    described: &'a Described,
    replica: &'a Replica,
    uses: &'a [Use],
}

impl Files<'_> {
    fn held(&self, item: &Item) -> Option<&Held> {
        let point = self.replica.point.as_ref()?;
        point.disks.iter().chain(&point.state).find(|held| held.name == item.name)
    }

    /// `path` is where this host's definition names the item.
    fn check(&self, item: &Item, path: &Path) -> Option<Finding> {
        let blocked = |problem: String, fix: &str| Some(Finding::blocker(CODE, problem, fix));
        let theirs = match &item.backend {
            Backend::Local(theirs) => theirs,
            Backend::Network { servers, .. }
                if !sharing::is_reachable(&sharing::addresses(servers)) =>
            {
                return blocked(
                    format!("the server of {} is unreachable", item.name),
                    "restore that storage",
                );
            }
            Backend::Network { .. } => return None,
            Backend::Opaque if item.declared == Some(Declared::Shared) => return None,
            Backend::Opaque => {
                return blocked(
                    format!("{} cannot be identified", item.name),
                    "start the VM by hand",
                );
            }
        };
        let resolved = paths::resolve(path).unwrap_or_else(|_| path.to_owned());
        let own = survey::examine(path, item.format == "qcow2").ok();
        if item.writable {
            let user = self.uses.iter().find(|other| other.path == resolved && !item.shareable);
            let is_locked =
                !item.shareable && access::open(path).is_ok_and(|file| status::has_user(&file));
            let user = user
                .map(|user| format!("VM {}", user.vm_name))
                .or(is_locked.then(|| "a process, perhaps on the lost host".into()));
            let overlay = admission::overlays_beside(&resolved)
                .next()
                .map(|it| format!("the image {}", it.display()));
            if let Some(user) = user.or(overlay) {
                return Some(admission::in_use(path, &user));
            }
        }
        match (self.held(item), own) {
            (Some(held), _) if held.path != resolved => blocked(
                format!("its replica was made for {}", held.path.display()),
                "restore the earlier [[mapping]]",
            ),
            // It may belong to a shut-off VM of another host.
            (Some(held), Some(own))
                if Some(own.stamp) != held.stamp
                    && Filesystem::of(path).is_ok_and(|it| it.networked) =>
            {
                blocked(
                    format!("another file is at {}", path.display()),
                    "move it away if nothing needs it",
                )
            }
            (Some(_), _) => None,
            (None, Some(own)) if self.is_same(item, theirs, &own) => None,
            (None, own) if item.role == Role::DeviceState => Some(Finding::warning(
                "state-lost",
                format!(
                    "its NVRAM or TPM state {} is {}",
                    item.name,
                    if own.is_some() { "an older copy" } else { "lost" }
                ),
                "have the guest's recovery keys ready; `lifeboat protect` keeps this state",
            )),
            (None, _) if item.writable => blocked(
                format!(
                    "{} has no replica here, and is not known to be on shared storage",
                    item.name
                ),
                "restore it from a backup and define the VM from state_dir/kept/",
            ),
            (None, _) => blocked(
                format!("{} is missing here, or may be another file", item.name),
                "copy it here from a backup and define the VM from state_dir/kept/",
            ),
        }
    }

    /// Whether this host's file is the one that the VM had, or a verified copy of one that it only reads.
    fn is_same(&self, item: &Item, theirs: &Local, own: &Local) -> bool {
        let shape =
            |it: &Local| it.header.as_ref().map(|header| header.virtual_size).ok_or(it.size);
        let was_proven =
            self.replica.point.as_ref().is_some_and(|it| it.shared.contains(&item.name));
        let on_network = self.described.networked.contains(&item.name)
            && Filesystem::of(&own.resolved).is_ok_and(|it| it.networked)
            && own.stamp.inode == theirs.stamp.inode;
        let is_copy = !item.writable
            && (self.replica.needs.contains(&own.resolved)
                || item.role == Role::Media && shape(own) == shape(theirs));
        item.declared == Some(Declared::Shared)
            || own.kind == theirs.kind
                && (was_proven
                    || on_network
                    || is_copy
                    || own.kind == Kind::Device && own.identity == theirs.identity)
    }
}

pub(super) fn recover(
    inner: &Inner,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
    qemu: Option<(u32, u32)>,
) -> Result<Prospect, Failure> {
    let _turn = inner
        .standby
        .turns
        .take(vm, "the VM is being recovered", TURN_WITHIN)
        .ok_or_else(super::busy)?;
    inner.standby.replicas.get(vm).map(|mut it| it.resume_merge(inner, vm)).transpose()?;
    let _alone = inner.incoming.admit_alone();
    let plan = plan(inner, connection, vm, kept)?;
    let blockers = plan.prospect.findings.iter().filter(|finding| finding.blocks);
    let blockers: Vec<String> = blockers.map(ToString::to_string).collect();
    if !blockers.is_empty() {
        return Err(Failure::Refused(blockers.join(". ")));
    }
    let mut placed = Vec::new();
    if let Err(failure) = define(&plan, connection, qemu, &mut placed) {
        // Without an answer from libvirt, the VM may be defined all the same.
        if calls::find(connection, vm)?.is_none() {
            for (path, aside) in placed {
                if_present(fs::remove_file(&path)).map_err(at(&path))?;
                aside.map(|aside| paths::rename_new(&aside, &path)).transpose()?;
            }
        }
        return Err(failure);
    }
    for held in plan.replica.point.iter().flat_map(|point| &point.disks) {
        // An aborted migration leaves a bitmap, which costs only a little space. A raw image has none.
        let _ = crate::files::image::reset_bitmaps(&held.path, None);
    }
    if let Some(terms) = plan.replica.source {
        let name = plan.described.summary.name;
        let record = Protection { name, terms: Some(terms), ..Protection::default() };
        inner.standby.protections.change(vm, |stored| *stored = record)?;
    }
    replica::delete(inner, vm, None)?;
    Ok(plan.prospect)
}

/// Notes in `placed` each path that it fills, with the new name of the file that had it.
fn define(
    Plan { described, replica, decision, .. }: &Plan,
    connection: &Connect,
    qemu: Option<(u32, u32)>,
    placed: &mut Vec<(PathBuf, Option<PathBuf>)>,
) -> Result<(), Failure> {
    if let Some(point) = &replica.point {
        let files =
            point.disks.iter().map(|it| (it, true)).chain(point.state.iter().map(|it| (it, false)));
        for (held, is_disk) in files {
            let local = point
                .item(held)?
                .local()
                .ok_or_else(|| io::Error::other("a held file is not local"))?;
            staging::create_directory(
                paths::directory(&held.path),
                Some(&local.directory_access),
                qemu,
            )?;
            // An interrupted recovery has linked it already.
            if is_disk && status::Stamp::read(&held.path).ok() == held.stamp {
                fs::remove_file(&held.path)?;
            }
            let aside = held.path.try_exists()?.then(|| dated(&held.path, "kept"));
            aside.as_ref().map(|aside| paths::rename_new(&held.path, aside)).transpose()?;
            placed.push((held.path.clone(), aside));
            match is_disk {
                true => fs::hard_link(&held.file, &held.path),
                false => fs::copy(&held.file, &held.path).map(drop),
            }
            .map_err(at(&held.path))?;
            let file = fs::File::open(&held.path)?;
            local.access.apply(&file, qemu)?;
            file.sync_all()?;
            fs::File::open(paths::directory(&held.path))?.sync_all()?;
        }
    }
    for directory in &decision.directories {
        staging::create_directory(directory, None, None).map_err(at(directory))?;
    }
    for pool in &described.manifest.pools {
        connection.lookup_storage_pool_by_name(&pool.name)?.refresh(0)?;
    }
    Ok(connection.define_domain_xml(&decision.rewrite.apply(described.text())?).map(drop)?)
}

/// Undefines a VM that has been recovered elsewhere. Its files stay, and no later arrival deletes them.
pub(super) fn retire(inner: &Inner, connection: &Connect, vm: VmId) -> Result<bool, Failure> {
    let _turn = inner
        .standby
        .turns
        .take(vm, "the VM was recovered elsewhere", TURN_WITHIN)
        .ok_or_else(super::busy)?;
    let domain = calls::find(connection, vm)?;
    if let Some(domain) = &domain {
        if domain.is_active()? {
            return Err(Failure::Refused("it is active here too; stop one of the two".into()));
        }
        inner.departures.remove(vm)?;
        if inner.standby.protections.get(vm).is_some() {
            inner.standby.protections.change(vm, |record| record.baselines.clear())?;
            // The saved definition names whatever could not be merged.
            if let Err(failure) = upkeep::settle(inner, vm, Some(domain)) {
                tracing::warn!(%vm, %failure, "cannot clean up after replication");
            }
        }
        let save = |name: String, text: &str| {
            crate::files::store::write_private(
                &inner.config.definitions.join(name),
                text.as_bytes(),
            )
        };
        save(format!("{vm}.xml"), &definition_of(domain)?)?;
        for (index, snapshot) in snapshots::read(domain)?.iter().enumerate() {
            save(format!("{vm}.snapshot-{index}.xml"), &snapshot.xml)?;
        }
        let managed = crate::libvirt::needs::managed_save(&domain.name()?);
        if managed.try_exists()? {
            fs::hard_link(&managed, dated(&managed, "kept"))?;
        }
        domain::undefine(
            domain,
            virt::sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE,
        )?;
    }
    if inner.standby.protections.get(vm).is_some() {
        super::capture::release(inner, None, vm)?;
        inner.standby.protections.change(vm, |record| *record = Protection::default())?;
    }
    Ok(domain.is_some())
}

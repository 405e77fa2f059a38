//! Decides whether an item is shared, already here, to be copied, or blocked.
//!
//! Invariants:
//! - Storage counts as shared only on evidence or by the VM's policy, and shared storage is never written.
//! - A path that another VM has anywhere in its chains is never written.
//! - The only file that may be deleted is the VM's own earlier copy, unchanged since the VM left.

use std::{cell::OnceCell, io, path::Path};

use super::{allowed::Allowed, occupant, replicas::Earlier};
use crate::{
    files::{
        access,
        digests::Digests,
        has_program, if_present, image, paths,
        provenance::{Origin, Provenance},
        sharing::{self, Probe},
        status::{self, Filesystem},
    },
    libvirt::{
        needs::{
            Backend, Declared, Item, Kind, Local, Manifest, Role,
            placement::{Action, Occupant, Placement},
            residents::Use,
            survey,
        },
        records::{self, arrival::Arrival},
    },
    preflight::{Finding, Mapping},
};

/// What the decisions about one VM's items are based on.
pub(super) struct Destination<'a> {
    pub(super) manifest: &'a Manifest,
    pub(super) mapping: &'a Mapping,
    pub(super) allowed: &'a Allowed<'a>,
    pub(super) provenance: &'a Provenance,
    pub(super) digests: &'a Digests,
    pub(super) earlier: &'a Earlier,
    pub(super) arrivals: &'a [Arrival],
    /// The files that test copies read. Those give way.
    pub(super) tested: Vec<std::path::PathBuf>,
    /// Whether this host is working on the VM's replica or its old disks, apart from this request.
    pub(super) is_at_work: bool,
    /// Whether an unreadable record may name further uses, so that no file may be deleted.
    pub(super) has_hidden_uses: bool,
    /// Called at most once, and not at all if everything is shared.
    pub(super) find_uses: &'a dyn Fn() -> Result<Vec<Use>, String>,
    pub(super) uses: OnceCell<Result<Vec<Use>, String>>,
}

impl Destination<'_> {
    pub(super) fn decide(&self, item: &Item, findings: &mut Vec<Finding>) -> Action {
        let decided = match &item.backend {
            Backend::Local(theirs) => self.decide_local(item, theirs, findings),
            _ if item.declared == Some(Declared::Shared) => Ok(Action::Shared),
            Backend::Network { servers, addresses } => match sharing::addresses(servers) {
                own if own.is_empty() || own != *addresses => {
                    Err(unknown(item, "the hosts do not resolve its server to the same address"))
                }
                own if !sharing::is_reachable(&own) => Err(Finding::blocker(
                    "storage-unreachable",
                    format!("the destination cannot connect to the server of {}", item.name),
                    "open the route and the firewall between them",
                )),
                _ => Ok(Action::Shared),
            },
            // The source has reported why it cannot read this path.
            Backend::Opaque
                if item.path().is_absolute() && findings.iter().any(|one| one.blocks) =>
            {
                Ok(Action::Blocked)
            }
            Backend::Opaque => Err(unknown(item, "this kind of storage cannot be identified")),
        };
        decided.unwrap_or_else(|finding| {
            findings.push(finding);
            Action::Blocked
        })
    }

    fn decide_local(
        &self,
        item: &Item,
        theirs: &Local,
        findings: &mut Vec<Finding>,
    ) -> Result<Action, Finding> {
        let path = self.mapping.path(item.path());
        let unreadable = unreadable(&path);
        let own =
            if_present(survey::examine(&path, item.format == "qcow2")).map_err(&unreadable)?;
        let shared = own
            .as_ref()
            .map_or(Ok(Some(false)), |own| is_shared(theirs, own))
            .map_err(&unreadable)?;
        match (shared, item.declared) {
            (Some(true), _) | (None, Some(Declared::Shared)) => {
                return self.check_backing(item, &path, own.as_ref()).map(|()| Action::Shared);
            }
            // Replicated storage fails the probe, and a shared logical volume may be inactive here.
            (_, Some(Declared::Shared)) if own.is_some() || theirs.kind == Kind::Device => {
                return Ok(Action::Shared);
            }
            (_, Some(Declared::Shared)) if item.writable => {
                return Err(Finding::blocker(
                    "file-missing",
                    format!(
                        "the VM's policy says that {} is shared, but the destination does not have it",
                        item.name
                    ),
                    "mount it there, or remove that <disk> from the policy",
                ));
            }
            // The replica of a block device is a file.
            _ if item.is_device() && item.writable && self.manifest.is_round() => {
                let file = Item { name: item.file_path().display().to_string(), ..item.clone() };
                let local = Local { kind: Kind::File, probe: None, ..theirs.clone() };
                let backend = Backend::Local(Box::new(local.clone()));
                return self.decide_local(
                    &Item { backend, declared: Some(Declared::Copy), ..file },
                    &local,
                    findings,
                );
            }
            (_, Some(Declared::Copy)) if theirs.kind == Kind::Device => {}
            _ if theirs.kind == Kind::Device => {
                return Err(unknown(
                    item,
                    "the destination has no device with the same worldwide id",
                ));
            }
            _ if theirs.kind == Kind::Directory => {
                return Err(unknown(item, "the destination does not see the same directory"));
            }
            (None, None) if item.writable => {
                return Err(unknown(item, "a probe file gave no clear answer"));
            }
            _ => {}
        }

        let resolved = paths::resolve(&path).map_err(&unreadable)?;
        let is_it = |one: &&Use| {
            one.path == resolved
                || own.as_ref().is_some_and(|own| one.identity.as_ref() == Some(&own.identity))
        };
        let arriving: Vec<Use> =
            self.arrivals.iter().flat_map(Arrival::uses).filter(|one| is_it(&one)).collect();
        if let Some(other) = arriving.iter().find(|other| other.writes || item.writable) {
            return Err(in_use(&path, &format!("the arriving VM {}", other.vm_name)));
        }
        let uses = self.uses.get_or_init(self.find_uses).as_ref();
        let uses = uses.map_err(|error| {
            unreadable(io::Error::other(format!("its users are unknown: {error}")))
        })?;
        let users: Vec<&Use> = uses.iter().filter(is_it).collect();
        let origin = self.provenance.get(&resolved).map_err(|it| records::origin_blocker(&it))?;
        // The source has no file that it could compare.
        let is_volume = item.writable && self.manifest.volume_of(item).is_some();
        if let Some(own) = own
            .as_ref()
            .filter(|own| !is_volume && self.may_reuse(item, theirs, own, origin.as_ref(), &users))
        {
            let digest = match &origin {
                Some(Origin::CopyOf { digest, .. }) => Some(digest.clone()),
                _ => self.digests.get(&resolved).map_err(&unreadable)?,
            };
            // The source need not read all of a file again that is still as its replica got it.
            let is_as_copied = self.earlier.files.contains(&resolved)
                && matches!(&origin, Some(Origin::CopyOf { source, .. }) if *source == theirs.stamp);
            let their_digest = theirs.digest.clone().or(digest.clone().filter(|_| is_as_copied));
            match digest.zip(their_digest.as_ref()) {
                None => return Ok(Action::Comparing),
                Some((own_digest, their_digest)) if own_digest == *their_digest => {
                    return self
                        .check_backing(item, &path, Some(own))
                        .map(|()| Action::Identical(resolved));
                }
                Some(_) => {}
            }
        }

        self.check_copyable(item, theirs, findings)?;
        let is_outdated = !item.writable && self.earlier.files.contains(&resolved);
        // Whichever transfer comes second verifies the file that the first has brought.
        let is_awaited = !item.writable && own.is_none();
        let objects = |user: &&Use| {
            !(is_outdated && self.earlier.neighbours.contains(&user.vm)
                || is_awaited && self.earlier.seeding.contains(&user.vm))
        };
        if let Some(user) =
            users.iter().copied().find(objects).or(arriving.first().filter(|_| own.is_some()))
        {
            return Err(in_use(&path, &format!("VM {}", user.vm_name)));
        }
        if own.is_some() {
            if let Some(other) = uses.iter().find(|other| other.unreadable) {
                return Err(in_use(
                    &path,
                    &format!(
                        "VM {} (or may be: {} is unreadable)",
                        other.vm_name,
                        other.path.display()
                    ),
                ));
            }
            if !self.tested.contains(&resolved)
                && status::has_user(&access::open(&resolved).map_err(&unreadable)?)
            {
                return Err(match self.is_at_work {
                    true => Finding::blocker(
                        "file-in-use",
                        "Lifeboat is still working on the VM's old disk at the destination",
                        "wait, since the migration begins by itself afterwards",
                    ),
                    false => in_use(&path, "a process that holds a lock on it"),
                });
            }
        }
        if theirs.kind == Kind::Device {
            return self.copy_to_device(item, theirs, &path, own.as_ref());
        }
        self.allowed.file(&path)?;
        let filesystem = Filesystem::of(&resolved).map_err(&unreadable)?;
        let occupant = own
            .map(|own| {
                occupant::check(self, item, theirs, &own, origin.as_ref(), filesystem, findings)
            })
            .transpose()?
            // Another replica needs it until its next round.
            .map(|it| Occupant { own: it.own && users.is_empty(), ..it });
        Ok(Action::Copy(Placement {
            path: resolved,
            bytes: theirs.allocated.max(1),
            filesystem: Some(filesystem),
            occupant,
            replica: None,
        }))
    }

    /// Whether the VM may use the file that is here, provided that the contents are equal.
    ///
    /// Equal contents must not tie unrelated VMs together. A writer and readers may meet only in a file that they had
    /// in common before, such as a template and its overlays.
    fn may_reuse(
        &self,
        item: &Item,
        theirs: &Local,
        own: &Local,
        origin: Option<&Origin>,
        users: &[&Use],
    ) -> bool {
        let mut writers = users
            .iter()
            .filter(|user| user.writes)
            .map(|user| user.vm)
            .chain(item.is_own().then_some(self.manifest.vm));
        let related = writers.all(|writer| match origin {
            _ if !item.writable && self.earlier.read.contains(&own.resolved) => true,
            Some(Origin::CopyOf { source, .. }) => *source == theirs.stamp,
            Some(Origin::LeftBy(vm)) => *vm == writer,
            Some(Origin::Pending { .. }) | None => false,
        });
        let at_rest = !item.changing
            && !theirs.has_writer
            && !own.has_writer
            && !matches!(origin, Some(Origin::Pending { .. }));
        let files = theirs.kind == Kind::File && own.kind == Kind::File;
        related
            && !(item.writable && self.manifest.is_round())
            && at_rest
            && files
            && (own.size == theirs.size || matches!(origin, Some(Origin::CopyOf { .. })))
    }

    /// An image that is not copied keeps its header, which must lead to the right backing file here too.
    fn check_backing(&self, item: &Item, path: &Path, own: Option<&Local>) -> Result<(), Finding> {
        let expected = item
            .backing
            .as_ref()
            .filter(|_| item.backing_in_header)
            .map(|name| self.mapping.path(Path::new(name)));
        let named = own.and_then(|own| own.header.as_ref()?.backing_path(path));
        match named.zip(expected) {
            Some((named, expected))
                if paths::resolve(&named).ok() != paths::resolve(&expected).ok() =>
            {
                Err(Finding::blocker(
                    "backing-mismatch",
                    format!(
                        "{} names the backing file {}, which is mapped to {}",
                        path.display(),
                        named.display(),
                        expected.display()
                    ),
                    "use the same path at both sites, or a relative backing path",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether a copy would be complete and consistent.
    fn check_copyable(
        &self,
        item: &Item,
        theirs: &Local,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Finding> {
        let (name, declared) = (&item.name, item.declared == Some(Declared::Copy));
        let blocked = |code, problem: &str, fix| {
            Err(Finding::blocker(code, format!("{name} is not shared, and {problem}"), fix))
        };
        if item.role == Role::Disk && !self.manifest.copy_storage {
            return blocked(
                "copy-disabled",
                "disks are not being copied",
                "set copy_storage = \"auto\" on all hosts",
            );
        }
        if let Some(other) = theirs.other_writer.as_ref().filter(|_| !declared) {
            let problem = format!("{other} writes to it too, so their copies would diverge");
            return blocked(
                "disk-multi-writer",
                &problem,
                "move it to shared storage, or detach it from one of the VMs",
            );
        }
        if theirs.has_writer && !item.changing {
            return blocked(
                "disk-multi-writer",
                "another process is writing to it",
                "stop that process",
            );
        }
        if !["raw", "iso", "qcow2"].contains(&item.format.as_str())
            || item.header().is_some_and(|header| header.data_file.is_some())
        {
            return blocked(
                "format-unsupported",
                "its format may keep data in other files",
                "convert it to raw or plain qcow2 (virsh blockcopy, qemu-img convert)",
            );
        }
        if item.header().is_some() && !image::has_qemu_img() {
            return blocked(
                "qemu-img-missing",
                "the destination needs qemu-img to receive it",
                "install qemu-utils or qemu-img there",
            );
        }
        if !item.is_live_disk() {
            return Ok(());
        }
        if !self.manifest.is_round() && !self.manifest.shows_all_writes(item) {
            return blocked(
                "format-unsupported",
                "a passed-through SCSI device or a slice of an image cannot be copied while its guest runs",
                "run virsh managedsave or shut the VM down; it is then copied as a file",
            );
        }
        if item.encrypted {
            return blocked(
                "disk-encrypted",
                "an encrypted image cannot be copied while its guest runs",
                "run virsh managedsave or shut the VM down; it is then copied as a file",
            );
        }
        if !has_program("qemu-nbd") {
            return blocked(
                "program-missing",
                "the destination needs qemu-nbd to receive it",
                "install qemu-utils or qemu-img there",
            );
        }
        if item.header().is_some_and(|header| header.snapshots > 0) {
            let problem =
                format!("the internal snapshots in {name} cannot be copied while its guest runs");
            if !self.manifest.may_lose_snapshots {
                let fix = "run virsh managedsave or shut the VM down to keep them, or set accept-loss='snapshots' in its policy";
                return Err(Finding::blocker("snapshots-lost", problem, fix));
            }
            findings.push(Finding::warning(
                "snapshots-lost",
                problem,
                "its policy accepts this with accept-loss",
            ));
        }
        Ok(())
    }

    fn copy_to_device(
        &self,
        item: &Item,
        theirs: &Local,
        path: &Path,
        own: Option<&Local>,
    ) -> Result<Action, Finding> {
        self.allowed.device(path)?;
        match own {
            Some(own)
                if own.kind == Kind::Device && own.size == theirs.size && item.format == "raw" =>
            {
                Ok(Action::Copy(Placement {
                    path: own.resolved.clone(),
                    bytes: theirs.size,
                    filesystem: None,
                    occupant: None,
                    replica: None,
                }))
            }
            _ => Err(Finding::blocker(
                "device-missing",
                format!(
                    "{} can be copied only as a raw disk, to a block device of {} bytes",
                    item.name, theirs.size
                ),
                format!("create {} at the destination", path.display()),
            )),
        }
    }
}

/// `None` if the evidence is missing or contradictory.
fn is_shared(theirs: &Local, own: &Local) -> io::Result<Option<bool>> {
    let same_identity = theirs.identity == own.identity;
    let Some((nonce, directory)) = theirs.probe.zip(own.kind.probe_directory(&own.resolved)) else {
        return Ok(same_identity.then_some(true));
    };
    if !Probe::is_visible(directory, nonce)? {
        return Ok((!same_identity).then_some(false));
    }
    let same_name =
        own.kind == Kind::Directory || own.resolved.file_name() == theirs.resolved.file_name();
    Ok((same_name && own.kind == theirs.kind).then_some(true))
}

fn unknown(item: &Item, why: &str) -> Finding {
    let can_copy = item.local().is_some_and(|local| local.kind != Kind::Directory);
    let otherwise =
        if can_copy { "; if it is not, storage='copy' replaces the destination's" } else { "" };
    let fix = match &item.target {
        Some(target) => format!(
            "if it is, add <disk target='{target}' storage='shared'/> to the VM's policy{otherwise}"
        ),
        None => "make its directory writable at the source".into(),
    };
    Finding::blocker(
        "sharing-unknown",
        format!("cannot prove that {} is shared: {why}", item.name),
        fix,
    )
}

pub(crate) fn in_use(path: &Path, user: &str) -> Finding {
    let problem = format!("{} at the destination is used by {user}", path.display());
    Finding::blocker(
        "file-in-use",
        problem,
        "rename one of the two files, or map the directory with [[mapping]]",
    )
}

pub(super) fn unreadable(path: &Path) -> impl Fn(io::Error) -> Finding {
    move |error| {
        Finding::blocker(
            "file-unreadable",
            format!("the destination cannot examine {}: {error}", path.display()),
            "check that path and its storage",
        )
    }
}

//! What a VM's [`Ties`] mean for a destination: the VM leaves them behind, or comes home and gets them back.
//!
//! Invariants:
//! - Only this host's own record names the volumes, ports and directories that a returning VM gets.
//! - A VM that has files in place of its volumes enters its home site only on its home host. A manager could start it
//!   on the outdated volumes anywhere else.

use std::path::{Path, PathBuf};

use virt::connect::Connect;

use super::{allowed::Allowed, ports};
use crate::{
    VmId,
    files::{export::Mode, nbd::Context},
    libvirt::{
        api::{failure::Failure, xml},
        disks::volume::Opener,
        host::{
            Host, autostart,
            residents::{self, Freshness},
            ties::manager_of_host,
        },
        needs::{
            IMAGES_DIRECTORY, Item, Manifest,
            placement::Action,
            pools::Pool,
            references,
            residents::Use,
            rewrite::Rewrite,
            survey,
            ties::{Mark, Ties},
            volumes::{self, Volume},
        },
        records::home::Home,
    },
    preflight::{Finding, Mapping},
};

/// Begins the name of the directory for the files that a site's VMs cannot have at their own paths.
const SHELTER: &str = "lifeboat-site-";

fn mark(manifest: &Manifest) -> Option<Mark> {
    match &manifest.ties {
        Some(ties) => ties.home.clone(),
        None => manifest.definitions().find_map(Mark::in_text),
    }
}

/// This host's record of a VM that is away from it.
pub(crate) fn of_returning(host: &Host, manifest: &Manifest) -> Option<Home> {
    mark(manifest).filter(|it| it.host == host.settings().host)?;
    host.records.homes.get(manifest.vm).filter(|it| it.ties.is_some())
}

fn sheltered_log(vm: &str, log: &Path) -> PathBuf {
    let name = log.file_name().unwrap_or_default().display();
    format!("/var/log/libvirt/qemu/{vm}-{name}").into()
}

/// Adds the paths that need no mapping by the operator.
pub(super) fn map_paths(host: &Host, manifest: &Manifest, pools: &[Pool], mapping: &mut Mapping) {
    let (settings, Some(ties)) = (host.settings(), &manifest.ties) else { return };
    if let Some(own) = of_returning(host, manifest).and_then(|it| it.ties) {
        let shelter = format!("{SHELTER}{}", own.at.site);
        let roots = ties
            .directories
            .keys()
            .filter_map(|it| it.ancestors().find(|it| it.ends_with(&shelter)));
        mapping.directories.extend(roots.map(|it| (it.into(), "/".into())));
        let logs = own.logs.into_iter().map(|it| (sheltered_log(&manifest.name, &it), it));
        mapping.directories.extend(logs);
    } else if !ties.is_away() && ties.at.site != settings.site {
        let allowed = Allowed::new(manifest, pools, &settings.directories);
        let shelter =
            mapping.path(IMAGES_DIRECTORY.as_ref()).join(format!("{SHELTER}{}", ties.at.site));
        let by_operator = mapping.clone();
        for (directory, fails) in &ties.directories {
            let is_mapped = by_operator.path(directory) != *directory;
            if !is_mapped && (*fails || allowed.file(&directory.join("disk")).is_err()) {
                let below = directory.strip_prefix("/").unwrap_or(directory);
                mapping.directories.insert(directory.clone(), shelter.join(below));
            }
        }
        let logs = ties.logs.iter().map(|it| (it.clone(), sheltered_log(&manifest.name, it)));
        mapping.directories.extend(logs);
    }
}

/// Completes the rewriting of the definitions. Returns the volumes that the VM returns to.
pub(super) fn adapt(
    host: &Host,
    manifest: &Manifest,
    rewrite: &mut Rewrite,
    findings: &mut Vec<Finding>,
) -> Result<Vec<Volume>, Failure> {
    let (mark, returning) = (mark(manifest), of_returning(host, manifest));
    let files = images(manifest)?;
    let has_stand_ins = files.iter().any(|(_, file)| volumes::is_stand_in(manifest.vm, file));
    findings.extend(refusal(host, manifest, mark.as_ref(), returning.is_some(), has_stand_ins));
    if mark.as_ref().is_some_and(|it| it.host == host.settings().host) {
        rewrite.metadata.insert(Mark::NAMESPACE.into(), None);
    }
    match (returning, &manifest.ties) {
        (Some(Home { ties: Some(own), has_autostart, .. }), _) => {
            if !has_autostart && (own.manager.is_some() || own.is_transient) {
                rewrite.metadata.insert(autostart::NAMESPACE.into(), None);
            }
            Ok(come_home(manifest, own, &files, rewrite, findings))
        }
        (_, Some(ties)) if ties.any() && ties.at.host != host.settings().host => {
            leave(host, manifest, ties, rewrite, findings);
            Ok(Vec::new())
        }
        _ => Ok(Vec::new()),
    }
}

/// Each image that the definitions name, with its disk's target.
fn images(manifest: &Manifest) -> Result<Vec<(String, PathBuf)>, Failure> {
    let mut all = Vec::new();
    for text in manifest.definitions() {
        let disks = references::of_domain(xml::parse(text)?.root_element(), &manifest.pools);
        all.extend(disks.iter().flat_map(references::Reference::images));
    }
    Ok(all)
}

fn refusal(
    host: &Host,
    manifest: &Manifest,
    mark: Option<&Mark>,
    is_returning: bool,
    has_stand_ins: bool,
) -> Option<Finding> {
    let settings = host.settings();
    let (me, site, manager) = (&settings.host, &settings.site, manager_of_host(host));
    let is_from_afar = manifest.ties.as_ref().map(|it| it.at.site != *site);
    let give_up = format!(
        "to make it a plain VM for good, run `virsh metadata {} {} --remove --live --config`",
        manifest.vm,
        Mark::NAMESPACE
    );
    let needs_home = has_stand_ins || manager.is_some();
    match mark.filter(|it| it.site == *site) {
        Some(_) if manifest.is_round() || is_from_afar == Some(false) && !is_returning => None,
        Some(_) if is_returning && manifest.ties.is_none() => Some(Finding::blocker(
            "home-only",
            "its present host runs a release that cannot give it its volumes and ports back",
            "upgrade Lifeboat there",
        )),
        Some(_) if is_returning || !needs_home => None,
        Some(home) if home.host != *me => Some(Finding::blocker(
            "home-only",
            format!("it can return to site {site} only on {}, which it has left", home.host),
            format!("choose that host, and bring it back if it is down; {give_up}"),
        )),
        Some(_) => Some(Finding::blocker(
            "home-only",
            match host.records.homes.check(manifest.vm) {
                Err(error) => format!("{me} cannot read which volumes and ports it had: {error}"),
                Ok(()) => format!("{me} has lost its record of the VM's volumes and ports"),
            },
            format!("restore state_dir/homes from a backup; {give_up}"),
        )),
        // An earlier release does not say where it is.
        None => manager.filter(|_| is_from_afar == Some(true)).map(|manager| {
            Finding::blocker(
                "destination-managed",
                format!("{manager} manages {me}, and may delete the files of a VM that it does not know"),
                format!("use a host with plain libvirt; if no manager runs there, run `lifeboat config set --site {site} manager.kind=none`"),
            )
        }),
    }
}

fn leave(
    host: &Host,
    manifest: &Manifest,
    ties: &Ties,
    rewrite: &mut Rewrite,
    findings: &mut Vec<Finding>,
) {
    let is_from_afar = ties.at.site != host.settings().site;
    rewrite.wirings = manifest.stand_ins(&rewrite.mapping);
    for port in ties.ports.iter().filter(|_| manifest.definitions().next().is_some()) {
        let wiring = ports::connect(port, ties, &host.settings().site, &rewrite.mapping, findings);
        rewrite.wirings.extend(wiring.map(|it| (port.mac.clone(), it)));
    }
    if is_from_afar || ties.is_transient || !rewrite.wirings.is_empty() {
        rewrite.metadata.insert(Mark::NAMESPACE.into(), Some(ties.mark().to_xml()));
    }
    // Nothing else would start it after a reboot.
    if is_from_afar && (ties.manager.is_some() || ties.is_transient || ties.home.is_some()) {
        rewrite.metadata.insert(autostart::NAMESPACE.into(), Some(autostart::element()));
    }
    if let Some(manager) = ties.manager.as_ref().filter(|_| !manifest.is_round()) {
        findings.push(Finding::warning(
            "vm-managed",
            format!("{manager} manages it and will not know of the move, so its starts there are refused until the VM returns"),
            "follow that manager's steps in storage.md",
        ));
    }
}

fn come_home(
    manifest: &Manifest,
    mut own: Ties,
    files: &[(String, PathBuf)],
    rewrite: &mut Rewrite,
    findings: &mut Vec<Finding>,
) -> Vec<Volume> {
    own.volumes.retain(|volume| {
        let of_disk = || files.iter().filter(|(target, _)| *target == volume.target);
        let has_stand_in = of_disk().any(|(_, file)| volume.has_stand_in(file));
        let is_itself = of_disk().any(|(_, file)| file.as_os_str() == &*volume.name);
        if volume.writable && of_disk().next().is_some() && !has_stand_in && !is_itself {
            findings.push(Finding::blocker(
                "volume-mismatch",
                format!(
                    "its disk {} is no longer the file that stands in for {}",
                    volume.target, volume.name
                ),
                format!(
                    "give that disk a file with the name {}",
                    volume.stand_in.file_name().unwrap_or_default().display()
                ),
            ));
        }
        has_stand_in
    });
    let is_unknown = |(_, file): &&(String, PathBuf)| {
        volumes::is_stand_in(manifest.vm, file)
            && !own.volumes.iter().any(|it| it.has_stand_in(file))
    };
    findings.extend(files.iter().find(is_unknown).map(|(target, file)| {
        Finding::blocker(
            "volume-mismatch",
            format!(
                "the destination no longer knows the volume that {} stands in for",
                file.display()
            ),
            format!(
                "define the VM there with its volume as {target}, and undefine it a minute later"
            ),
        )
    }));
    if !own.volumes.is_empty() && manifest.snapshots.is_some() && !manifest.is_round() {
        findings.push(Finding::blocker(
            "snapshots-lost",
            "its snapshots cannot return to a volume",
            "delete them (virsh snapshot-delete)",
        ));
    }
    if manifest.definitions().next().is_some() {
        findings.extend(own.ports.iter().filter_map(ports::check_home));
    }
    rewrite.wirings = own.wirings();
    own.volumes
}

/// `None` unless the item belongs to a disk that returns to one of these volumes now.
pub(super) fn decide(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    volumes: &[Volume],
    item: &Item,
    findings: &mut Vec<Finding>,
) -> Option<Action> {
    let volume = volumes.iter().find(|it| Some(&it.target) == item.target.as_ref())?;
    if !item.writable {
        return Some(Action::Unneeded);
    }
    let home = host.records.homes.get(manifest.vm).unwrap_or_default();
    if !home.superseded.contains_key(&volume.target) {
        findings.push(Finding::warning(
            "volume-overwritten",
            format!("its disk {} overwrites {}, which may have data that the VM lacks", volume.target, volume.name),
            match manifest.ties.as_ref().is_some_and(|it| it.may_lose_home_writes) {
                true => "its policy accepts this with accept-loss".into(),
                false => format!("that data is kept first, as a snapshot of the volume or in {IMAGES_DIRECTORY} on {}", host.settings().host),
            },
        ));
    }
    let checked = check(host, connection, manifest.vm, volume, item.virtual_size().unwrap_or(0));
    Some(checked.map_or(Action::Restore(Box::new(volume.clone())), |finding| {
        findings.push(finding);
        Action::Blocked
    }))
}

/// The name of another VM of this host that has a volume anywhere in its chains.
fn other_user(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    volume: &Volume,
) -> Result<Option<String>, Failure> {
    let residents = residents::others(host, connection, vm, Freshness::Now)?;
    let path = Opener::new(connection, volume)?.path;
    let own = path.map(|it| survey::examine(&it, false)).transpose()?;
    let is_it = |it: &&Use| match &own {
        Some(own) => it.path == own.resolved || it.identity.as_ref() == Some(&own.identity),
        None => volume.has_address(&it.path.to_string_lossy()),
    };
    Ok(residents.iter().flat_map(|it| it.uses()).find(is_it).map(|it| it.vm_name.clone()))
}

/// A blocker unless a volume can take a VM's disk of this size.
pub(crate) fn check(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    volume: &Volume,
    size: u64,
) -> Option<Finding> {
    let open =
        |it: Opener| Ok(it.open(&host.nbd_sockets(), Mode::Read(Context::Zeros))?.nbd.size());
    let size_of = || Opener::new(connection, volume).and_then(open);
    match other_user(host, connection, vm, volume).and_then(|user| Ok((user, size_of()?))) {
        Ok((Some(user), _)) => Some(Finding::blocker(
            "file-in-use",
            format!(
                "its disk {} would overwrite {}, which VM {user} uses",
                volume.target, volume.name
            ),
            "detach the volume from that VM",
        )),
        Ok((None, own)) if own == size => None,
        Ok((None, own)) => Some(Finding::blocker(
            "volume-mismatch",
            format!("its disk {} has {size} bytes, but {} has {own}", volume.target, volume.name),
            "enlarge the smaller of the two",
        )),
        Err(failure) => Some(Finding::blocker(
            "storage-unreachable",
            format!("the destination cannot open its volume {}: {failure}", volume.name),
            "bring that storage back",
        )),
    }
}

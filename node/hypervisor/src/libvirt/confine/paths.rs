//! Decides which files of this host an incoming VM may name, in its definitions and in its images' headers.

use std::path::{Path, PathBuf};

use super::{
    Inspector, Stage,
    definition::{Demand, Purpose},
};
use crate::{
    files::{access, if_present, image::Qcow2, paths},
    libvirt::{
        api::failure::Failure,
        needs::{self, Backend, Item, Role, variables::VARSTORE_DIRECTORY},
    },
    preflight::{Finding, Mapping},
};

const FIRMWARE: [&str; 3] = ["/usr/share", "/usr/lib", "/usr/local/share"];
/// Where distributions install the guest drivers for Windows.
const DRIVER_IMAGES: &str = "/usr/share/virtio-win";
const LOGS: &str = "/var/log/libvirt";
/// libvirt's own limit.
const LONGEST_CHAIN: usize = 200;

pub(super) fn check(
    inspector: &Inspector,
    path: &Path,
    purpose: &Purpose,
    stage: Stage,
) -> Result<(), Finding> {
    check_name(inspector, path, purpose)?;
    match purpose {
        Purpose::Image { format, writes } if stage == Stage::Arrived => {
            check_chain(inspector, path, format, *writes)
        }
        _ => Ok(()),
    }
}

/// Checks an item as its source describes it. `is_shared`: whether it is used where it is.
pub(crate) fn check_offered(
    inspector: &Inspector,
    item: &Item,
    mapping: &Mapping,
    is_shared: bool,
) -> Result<(), Finding> {
    let path = mapping.path(item.path());
    let Backend::Local(local) = &item.backend else { return Ok(()) };
    if item.role == Role::SavedMemory && path == needs::managed_save(&inspector.name) {
        return Ok(());
    }
    check_name(
        inspector,
        &path,
        &Purpose::Image { format: item.format.clone(), writes: item.is_own() },
    )?;
    // Whichever of the two VMs came second would be refused, and that must show before either has moved.
    if let Some(other) =
        local.written_by.as_ref().filter(|_| is_shared && !is_listed(inspector, &path))
    {
        return Err(refusal(&path, &format!("is also written by {other}")));
    }
    match local
        .header
        .as_ref()
        .map(|header| below(inspector, item.path(), header))
        .transpose()?
        .flatten()
    {
        Some((backing, format)) => check_name(
            inspector,
            &mapping.path(&backing),
            &Purpose::Image { format, writes: false },
        ),
        None => Ok(()),
    }
}

/// Call it before a program opens a replica, since that follows the headers.
pub(crate) fn check_backing(
    inspector: &Inspector,
    file: &Path,
    format: &str,
) -> Result<(), Failure> {
    let is_checked = inspector.enforces() && format != "raw";
    Failure::unless_clear(
        is_checked.then(|| check_chain(inspector, file, format, false).err()).flatten(),
    )
}

fn check_name(inspector: &Inspector, path: &Path, purpose: &Purpose) -> Result<(), Finding> {
    let resolved = paths::resolve(path)
        .map_err(|error| refusal(path, &format!("cannot be examined ({error})")))?;
    if let Purpose::Image { format, .. } = purpose
        && !["raw", "iso", "qcow2"].contains(&format.as_str())
    {
        inspector.check(&Demand::Feature(format!("format:{format}")), Stage::Offered)?;
    }
    if paths::is_reserved(&resolved) {
        let problem = format!("{} is one of lifeboat's own files", path.display());
        return Err(Finding::blocker("path-not-allowed", problem, "use a copy under another name"));
    }
    if is_listed(inspector, path) {
        return Ok(());
    }
    let is_allowed = match purpose {
        Purpose::Image { writes, .. } => {
            if let Some(taken) = inspector.taken.get(&resolved).filter(|it| *writes || !it.may_read)
            {
                return Err(Finding {
                    code: "file-in-use".into(),
                    ..refusal(path, &format!("belongs to {}", taken.by))
                });
            }
            is_storage(inspector, path, &resolved)
                || !writes && is_below(&resolved, [DRIVER_IMAGES])
        }
        Purpose::Firmware => is_below(&resolved, FIRMWARE),
        Purpose::Log => is_below(&resolved, [LOGS]) && is_own_log(&resolved, &inspector.name),
        Purpose::Socket => is_own_socket(&resolved, &inspector.name),
        Purpose::Other => false,
    };
    let refused = refusal(path, "is not on the destination's allow-list");
    match purpose {
        _ if is_allowed => Ok(()),
        // The allow-list alone would not let it be created.
        Purpose::Image { writes: true, .. } => Err(Finding {
            fix: "define a storage pool for its directory there, or map it with [[mapping]]; if both hosts share it, add it to [confine] paths there".into(),
            ..refused
        }),
        _ => Err(refused),
    }
}

fn is_listed(inspector: &Inspector, path: &Path) -> bool {
    let listed = &inspector.rules.paths;
    paths::resolve(path).is_ok_and(|resolved| is_below(&resolved, listed))
        || is_device_in(path, listed)
}

fn is_storage(inspector: &Inspector, path: &Path, resolved: &Path) -> bool {
    let pools = inspector
        .pools
        .iter()
        .filter(|pool| pool.holds_files() || ["logical", "zfs"].contains(&pool.kind.as_str()));
    let of_libvirt = [
        needs::NVRAM_DIRECTORY.into(),
        VARSTORE_DIRECTORY.into(),
        needs::tpm_directory(inspector.vm),
    ];
    let roots = Vec::from_iter(
        pools
            .filter_map(|pool| pool.directory.clone())
            .chain(inspector.directories.clone())
            .chain(of_libvirt),
    );
    is_below(resolved, &roots) || is_device_in(path, &roots)
}

/// Device names are links that lead out of their directory.
fn is_device_in(path: &Path, roots: &[PathBuf]) -> bool {
    path.file_name().is_some()
        && paths::resolve(path).is_ok_and(|it| it.starts_with("/dev"))
        && paths::resolve(paths::directory(path)).is_ok_and(|it| is_below(&it, roots))
}

fn is_own_log(path: &Path, vm: &str) -> bool {
    let rest = path.file_name().and_then(|it| it.to_str()?.strip_prefix(vm));
    rest.is_some_and(|rest| rest.starts_with(['.', '-', '_']))
}

/// Whether libvirt would make this path for the VM. It shortens the name to 20 characters there.
fn is_own_socket(path: &Path, vm: &str) -> bool {
    let short: String = vm.chars().take(20).collect();
    let directory =
        paths::directory(path).file_name().and_then(|it| it.to_str()).unwrap_or_default();
    let numbered = directory.strip_prefix("domain-").unwrap_or(directory).split_once('-');
    is_below(path, ["/run/libvirt/qemu/channel", "/var/lib/libvirt/qemu"])
        && numbered.is_some_and(|(id, name)| id.parse::<u32>().is_ok() && name == short)
}

/// Follows the headers from an image down. A missing file ends the chain.
fn check_chain(
    inspector: &Inspector,
    top: &Path,
    format: &str,
    mut writes: bool,
) -> Result<(), Finding> {
    let (mut path, mut format) = (top.to_owned(), format.to_owned());
    for _ in 0..LONGEST_CHAIN {
        if path.is_dir() || !writes && format != "qcow2" {
            return Ok(());
        }
        let read = if_present(access::open(&path))
            .and_then(|file| file.as_ref().map(Qcow2::read).transpose());
        let Some(header) =
            read.map_err(|error| refusal(&path, &format!("cannot be examined ({error})")))?
        else {
            return Ok(());
        };
        // Through a raw disk, a guest could rewrite a header that has passed this check.
        if header.is_some() != (format == "qcow2") {
            let problem =
                format!("{} is declared as {format}, but has another format", path.display());
            return Err(Finding::blocker("not-allowed", problem, "correct the VM's definition"));
        }
        let Some(next) = header.map(|it| below(inspector, &path, &it)).transpose()?.flatten()
        else {
            return Ok(());
        };
        ((path, format), writes) = (next, false);
        check_name(inspector, &path, &Purpose::Image { format: format.clone(), writes })?;
    }
    Err(refusal(top, "has too many backing images"))
}

/// The backing file that a header names, and its format.
fn below(
    inspector: &Inspector,
    path: &Path,
    header: &Qcow2,
) -> Result<Option<(PathBuf, String)>, Finding> {
    let needs = |feature: &str| inspector.check(&Demand::Feature(feature.into()), Stage::Offered);
    if header.data_file.is_some() {
        needs("dataStore")?;
    }
    match (header.backing_path(path), &header.backing_file) {
        (Some(backing), _) => {
            Ok(Some((backing, header.backing_format.clone().unwrap_or("unknown".into()))))
        }
        (None, Some(_)) => needs("backing:url").map(|()| None),
        (None, None) => Ok(None),
    }
}

fn is_below(resolved: &Path, roots: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
    roots
        .into_iter()
        .any(|root| paths::resolve(root.as_ref()).is_ok_and(|root| resolved.starts_with(root)))
}

fn refusal(path: &Path, why: &str) -> Finding {
    let fix = "use another path, map it with [[mapping]], or add it to [confine] paths there";
    Finding::blocker("path-not-allowed", format!("{} {why}", path.display()), fix)
}

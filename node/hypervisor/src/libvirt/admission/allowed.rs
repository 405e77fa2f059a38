//! Confines the paths that a peer names to storage pools and configured directories.

use std::path::{Path, PathBuf};

use super::files::unreadable;
use crate::{
    files::paths,
    libvirt::needs::{self, Manifest, pools::Pool, variables::VARSTORE_DIRECTORY},
    preflight::Finding,
};

/// Where one VM's files may be written.
pub(super) struct Allowed<'a> {
    manifest: &'a Manifest,
    pools: &'a [Pool],
    directories: &'a [PathBuf],
}

impl<'a> Allowed<'a> {
    pub(super) fn new(
        manifest: &'a Manifest,
        pools: &'a [Pool],
        directories: &'a [PathBuf],
    ) -> Self {
        Self { manifest, pools, directories }
    }

    /// Whether a peer may have this block device written.
    pub(super) fn device(&self, path: &Path) -> Result<(), Finding> {
        // Device names are links that lead out of their directory, so only the directory is resolved.
        let directory = paths::resolve(paths::directory(path)).map_err(unreadable(path))?;
        let pools = self
            .pools
            .iter()
            .filter(|pool| pool.active && ["logical", "zfs"].contains(&pool.kind.as_str()));
        if !is_below(
            &directory,
            pools.filter_map(|pool| pool.directory.as_ref()).chain(self.directories),
        ) {
            return Err(not_allowed(path));
        }
        Ok(())
    }

    /// As [`Self::file`], for the directory of a console's log or socket.
    pub(super) fn console_directory(&self, path: &Path) -> Result<PathBuf, Finding> {
        let resolved = paths::resolve(path).map_err(unreadable(path))?;
        if is_below(&resolved, [&"/var/log/libvirt/qemu".into()]) {
            return Ok(resolved);
        }
        let fix = "create that directory there".into();
        self.file(path).map_err(|it| Finding { fix, ..it })
    }

    /// The resolved path, if a peer may have something created there.
    pub(super) fn file(&self, path: &Path) -> Result<PathBuf, Finding> {
        let resolved = paths::resolve(path).map_err(unreadable(path))?;
        let mut pools = self
            .pools
            .iter()
            .filter(|pool| pool.holds_files() && is_below(&resolved, &pool.directory));
        if let Some(pool) = pools.clone().find(|pool| !pool.active && pool.kind != "dir") {
            let problem = format!("storage pool {} is not mounted at the destination", pool.name);
            return Err(Finding::blocker(
                "pool-missing",
                problem,
                "start it there (virsh pool-start)",
            ));
        }
        let of_libvirt = [
            needs::NVRAM_DIRECTORY.into(),
            VARSTORE_DIRECTORY.into(),
            needs::tpm_directory(self.manifest.vm),
            needs::managed_save(&self.manifest.name),
        ];
        let allowed = pools.next().is_some()
            || is_below(&resolved, self.directories.iter().chain(&of_libvirt));
        if allowed && !paths::is_reserved(&resolved) {
            Ok(resolved)
        } else {
            Err(not_allowed(path))
        }
    }
}

fn is_below<'a>(resolved: &Path, roots: impl IntoIterator<Item = &'a PathBuf>) -> bool {
    roots.into_iter().any(|root| paths::resolve(root).is_ok_and(|root| resolved.starts_with(root)))
}

fn not_allowed(path: &Path) -> Finding {
    let problem = format!("{} is outside the destination's storage pools", path.display());
    Finding::blocker(
        "path-not-allowed",
        problem,
        "define a pool there, add the directory to [storage] directories, or map it with [[mapping]]",
    )
}

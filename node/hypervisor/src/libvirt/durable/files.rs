//! Syncs a VM's disks, NVRAM, TPM state and managed save.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use virt::domain::Domain;

use super::sync_metadata;
use crate::{
    files::{access, at, if_present, paths, removal},
    libvirt::{
        api::{failure::Failure, xml},
        needs::{self, Role, pools::Pool, references},
    },
};

/// Syncs the contents of a file, device or directory, if it exists.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    let synced = access::open(path).and_then(|file| file.sync_all());
    match if_present(synced) {
        // Some network file systems have no sync for directories.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && path.is_dir() => Ok(()),
        result => result.map(drop).map_err(at(path)),
    }
}

/// Syncs files with their names. A directory stands for the files in it.
pub(crate) fn sync_files(files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    let mut directories = BTreeSet::new();
    for file in files {
        let Some(file) = if_present(fs::canonicalize(&file)).map_err(at(file.as_ref()))? else {
            continue;
        };
        if file.is_dir() {
            for entry in fs::read_dir(&file).map_err(at(&file))? {
                sync(&entry?.path())?;
            }
        }
        sync(&file)?;
        directories.insert(paths::directory(&file).to_owned());
    }
    directories.iter().try_for_each(|directory| sync(directory))
}

/// Removes a file, if it exists.
pub(crate) fn remove(file: &Path) -> io::Result<()> {
    removal::remove_all([file])
}

/// Syncs everything that a VM which is shut off has written.
pub(crate) fn sync_vm(domain: &Domain) -> Result<(), Failure> {
    let (name, text) = (domain.name()?, domain.xml_desc(0)?);
    let pools = Pool::if_named(&domain.connect()?, [text.as_str()].into_iter())?;
    let mut files = written(&text, &pools, &[Role::Disk, Role::DeviceState])?;
    files.push(needs::managed_save(&name));
    sync_files(files)?;
    Ok(sync_metadata(&name)?)
}

/// Syncs a definition's NVRAM and TPM state, which are rewritten when the guest starts or resumes.
pub(crate) fn sync_device_state(definition: &str) -> Result<(), Failure> {
    Ok(sync_files(written(definition, &[], &[Role::DeviceState])?)?)
}

/// The local paths with these roles that a definition writes to.
pub(super) fn written(
    definition: &str,
    pools: &[Pool],
    roles: &[Role],
) -> Result<Vec<PathBuf>, Failure> {
    let named = references::of_domain(xml::parse(definition)?.root_element(), pools);
    let wanted = named.iter().filter(|it| roles.contains(&it.role));
    Ok(wanted.filter_map(|it| it.written_path()).map(Path::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_needs_no_sync_but_other_errors_name_their_path() {
        let top = tempfile::tempdir().unwrap();
        let file = top.path().join("disk");
        fs::write(&file, "data").unwrap();
        sync_files([top.path(), &file, &top.path().join("missing")]).unwrap();
        let error = sync_files([file.join("below")]).unwrap_err();
        assert!(error.to_string().contains("disk/below"), "{error}");
        remove(&file).and_then(|()| remove(&file)).unwrap();
        assert!(!file.exists());
    }
}

//! Destroys one host's copy of a guest without disturbing the other host's.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::Path,
};

use virt::domain::Domain;

use crate::libvirt::{
    api::{
        calls,
        failure::Failure,
        xml::{self, Query},
    },
    needs::{pools::Pool, references},
};

/// libvirt gives a destroyed guest's images back to root, even if they are shared with the copy that goes on
/// running. Their owners are restored at once.
pub(crate) fn destroy(domain: &Domain, run_directory: &Path) -> Result<(), Failure> {
    // libvirt's API does not describe a guest that is still arriving.
    let status = fs::read_to_string(run_directory.join(format!("{}.xml", domain.name()?)))
        .unwrap_or_default();
    let document = xml::parse(&status).ok();
    let pools = Pool::if_named(&domain.connect()?, [status.as_str()].into_iter())?;
    let definition = document.as_ref().and_then(|document| document.root_element().first("domain"));
    let references = definition.map(|node| references::of_domain(node, &pools)).unwrap_or_default();
    let images = references.iter().filter_map(|reference| reference.written_path());
    let owners: Vec<_> = images.filter_map(|path| Some((path, fs::metadata(path).ok()?))).collect();
    match domain.destroy() {
        Err(error) if !calls::is_wrong_state(&error) => return Err(error.into()),
        _ => {}
    }
    for (path, before) in owners {
        let was_changed = |now: fs::Metadata| {
            now.is_file()
                && now.ino() == before.ino()
                && (now.uid(), now.gid()) != (before.uid(), before.gid())
        };
        if fs::metadata(path).is_ok_and(was_changed)
            && let Err(error) = chown(path, Some(before.uid()), Some(before.gid()))
        {
            tracing::warn!(
                "cannot restore the owner of {}: {error}; if it is shared, give it back to QEMU's user",
                path.display()
            );
        }
    }
    Ok(())
}

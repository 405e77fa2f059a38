//! Lets a guest that AppArmor confines merge an overlay into its own disk image.
//!
//! libvirt before 12.1 denies writes to every backing image in the profile that it generates. For a block commit it
//! appends a rule that allows them, but a denial wins (<https://gitlab.com/libvirt/libvirt/-/issues/806>).

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::files::{at, if_present, store};

/// The file in which libvirt lists what a domain may access.
pub(super) fn rules_of(uuid: &str) -> PathBuf {
    format!("/etc/apparmor.d/libvirt/libvirt-{uuid}.files").into()
}

/// Removes the denial for `image`, if there is one. It takes effect when libvirt reloads the profile for the commit.
pub(super) fn allow_commit(rules: &Path, image: &Path) -> io::Result<()> {
    let Some(before) = if_present(fs::read_to_string(rules)).map_err(at(rules))? else {
        return Ok(());
    };
    let denial = format!("deny \"{}\" w,", image.canonicalize().map_err(at(image))?.display());
    let after: String = before.split_inclusive('\n').filter(|rule| rule.trim() != denial).collect();
    if after == before { Ok(()) } else { store::write_private(rules, after.as_bytes()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_denial_of_that_image_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().canonicalize().unwrap().join(name);
        let (rules, image, link) = (path("rules"), path("db.qcow2"), path("link"));
        fs::write(&image, "").unwrap();
        std::os::unix::fs::symlink(&image, &link).unwrap();
        allow_commit(&rules, &link).unwrap();
        assert!(!rules.exists());

        let image = image.display();
        let others = format!("  \"{image}\" rk,\n  deny \"{image}.base\" w,\n");
        fs::write(&rules, format!("  deny \"{image}\" w,\n{others}")).unwrap();
        allow_commit(&rules, &link).unwrap();
        assert_eq!(fs::read_to_string(&rules).unwrap(), others);
    }
}

//! The files that libvirt names after a domain, where the name is not used as it is.

use std::path::{Path, PathBuf};

/// The file with the ID of a domain's QEMU process. libvirt escapes this one name as if for XML; see
/// `virPidFileBuildPath` in its source.
pub(crate) fn pid_file(run_directory: &Path, name: &str) -> PathBuf {
    let escapes = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&quot;"), ('\'', "&apos;")];
    let escaped =
        escapes.iter().fold(name.to_owned(), |name, (sign, with)| name.replace(*sign, with));
    run_directory.join(escaped + ".pid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_file_has_the_escaped_name() {
        let file = pid_file(Path::new("/run"), "<R&D> \"Bob's\" &amp;");
        assert_eq!(file, Path::new("/run/&lt;R&amp;D&gt; &quot;Bob&apos;s&quot; &amp;amp;.pid"));
    }
}

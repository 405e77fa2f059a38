//! The files that libvirt names after a domain.

use std::path::{Path, PathBuf};

/// The file with the ID of a domain's QEMU process. libvirt escapes this one name as if for XML; see
/// `virPidFileBuildPath` in its source.
pub(crate) fn pid_file(run_directory: &Path, name: &str) -> PathBuf {
    let escapes = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&quot;"), ('\'', "&apos;")];
    let escaped =
        escapes.iter().fold(name.to_owned(), |name, (sign, with)| name.replace(*sign, with));
    run_directory.join(escaped + ".pid")
}

/// The log of a domain's QEMU processes, to which each start adds.
pub(crate) fn log_file(name: &str) -> PathBuf {
    format!("/var/log/libvirt/qemu/{name}.log").into()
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

//! The SELinux label of the listeners that a confined QEMU connects to.
//!
//! The stock policy lets a guest connect to a socket of type `svirt_socket_t`, but not to one of an
//! unconfined service. See the migration over UNIX sockets in libvirt's `docs/migration.rst`.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    thread,
};

use tracing::warn;

const LABEL: &str = "system_u:system_r:svirt_socket_t:s0";
/// Exists only if SELinux is enabled, whether enforcing or permissive.
const ENABLED: &str = "sys/fs/selinux/enforce";
/// The label of the sockets that the calling thread creates.
const SOCKET_LABEL: &str = "proc/thread-self/attr/sockcreate";

/// Runs `create` so that guests may connect to the sockets it creates. `root` holds `sys` and `proc`.
///
/// A rejected label is only logged: the migration still works if guests are not confined.
pub(crate) fn for_guests<T: Send>(
    root: &Path,
    create: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    if !root.join(ENABLED).exists() {
        return create();
    }
    let labelled = || {
        let attribute = File::options().write(true).open(root.join(SOCKET_LABEL));
        if let Err(error) = attribute.and_then(|mut file| file.write_all(LABEL.as_bytes())) {
            warn!(
                %error,
                "cannot label a migration socket {LABEL}; if the migration fails, look for denials \
                 with `ausearch -m avc`"
            );
        }
        create()
    };
    // The setting ends with this thread, so no other socket can get the label.
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, labelled)?;
        thread.join().expect("creating a socket does not panic")
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The label in force at creation, and the creating thread, on a mock system with these files.
    fn create_with(files: &[&str]) -> (String, thread::ThreadId) {
        let root = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| root.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        let label = || fs::read_to_string(root.path().join(SOCKET_LABEL)).unwrap_or_default();
        for_guests(root.path(), || Ok((label(), thread::current().id()))).unwrap()
    }

    #[test]
    fn the_label_is_set_before_creation_on_a_separate_thread() {
        let (label, creator) = create_with(&[ENABLED, SOCKET_LABEL]);
        assert_eq!(label, LABEL);
        assert_ne!(creator, thread::current().id());
    }

    #[test]
    fn without_selinux_or_its_consent_the_socket_is_unlabelled() {
        assert_eq!(create_with(&[SOCKET_LABEL]).0, "");
        assert_eq!(create_with(&[ENABLED]).0, "");
    }
}

//! Small files that last for one boot, each about one VM name or about the host.
//!
//! Their names are shared with releases that keep no ownership records.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Copy)]
pub(super) enum Mark {
    /// A start was refused, and the daemon is to repeat it. Contains the UUID, if that was known.
    Held,
    /// `lifeboat unfence` found no daemon.
    Released,
    /// libvirt has announced an incoming migration. Contains the UUID.
    Incoming,
    /// The hook has waited in vain for other hosts.
    TimedOut,
    /// A daemon without ownership records refuses only the VMs that it has marked as fenced.
    Cleared,
    Fenced,
    /// A start may have passed the gate. Named after the UUID, as is the next.
    Starting,
    /// A guest has stopped.
    Stopped,
}

impl Mark {
    fn prefix(self) -> &'static str {
        match self {
            Self::Held => "held-",
            Self::Released => "released-",
            Self::Incoming => "incoming-",
            Self::TimedOut => "timed-out",
            Self::Cleared => "cleared",
            Self::Fenced => "fenced-",
            Self::Starting => "starting-",
            Self::Stopped => "stopped-",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Marks {
    /// Named after the boot, in case `run_dir` outlives it.
    directory: PathBuf,
}

impl Marks {
    pub(super) fn new(run_dir: &Path) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Self { directory: run_dir.join(format!("gate-{}", boot.trim())) }
    }

    pub(super) fn create_directory(&self) -> io::Result<()> {
        // The mode of `run_dir`, which this may be the first to create.
        fs::DirBuilder::new().recursive(true).mode(0o751).create(&self.directory)
    }

    /// Any other file of this boot.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn path(&self, mark: Mark, vm: &str) -> PathBuf {
        self.file(&format!("{}{}", mark.prefix(), vm.replace('/', "_")))
    }

    pub(super) fn has(&self, mark: Mark, vm: &str) -> bool {
        self.path(mark, vm).exists()
    }

    pub(super) fn read(&self, mark: Mark, vm: &str) -> Option<String> {
        fs::read_to_string(self.path(mark, vm)).ok()
    }

    pub(super) fn set(&self, mark: Mark, vm: &str, contents: &str) -> io::Result<()> {
        self.create_directory()?;
        fs::write(self.path(mark, vm), contents)
    }

    /// True for only one of several callers.
    pub(super) fn take(&self, mark: Mark, vm: &str) -> bool {
        fs::remove_file(self.path(mark, vm)).is_ok()
    }

    pub(super) fn list(&self) -> io::Result<Listing> {
        let entries: Vec<fs::DirEntry> = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.collect::<io::Result<_>>()?,
        };
        Ok(Listing(entries.iter().filter_map(|it| it.file_name().into_string().ok()).collect()))
    }
}

/// The marks that there were at one time.
pub(super) struct Listing(BTreeSet<String>);

impl Listing {
    pub(super) fn names(&self, mark: Mark) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(move |it| it.strip_prefix(mark.prefix()))
    }
}

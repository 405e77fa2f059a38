//! Starts a trial paused, and removes it again.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    path::{Path, PathBuf},
};

use virt::{connect::Connect, sys};

use super::definition::{Blueprint, NAME, UUID};
use crate::{
    VmId,
    files::{at, if_present, paths},
    libvirt::{
        api::{calls, failure::Failure, link},
        disks::staging,
        host::trials::Outcome,
        needs::{self, NVRAM_DIRECTORY, variables::VARSTORE_DIRECTORY},
    },
};

pub(super) struct Trial {
    pub(super) uri: String,
    pub(super) blueprint: Blueprint,
    pub(super) control: Blueprint,
    /// The VM's TPM state, by its paths below the VM's directory. An older swtpm may be unable to read it.
    pub(super) tpm: Vec<(PathBuf, Vec<u8>)>,
}

fn id() -> VmId {
    UUID.parse().expect("it is a UUID")
}

impl Trial {
    pub(super) fn run(self) -> Outcome {
        self.judge().unwrap_or_else(|failure| Outcome::Inconclusive(failure.to_string()))
    }

    fn judge(&self) -> Result<Outcome, Failure> {
        let connection = link::open(&self.uri)?;
        let Err(refusal) = self.start(&connection, &self.blueprint)? else {
            return Ok(Outcome::Started);
        };
        if let Err(why) = self.start(&connection, &self.control)? {
            return Ok(Outcome::StartsNothing(why.to_string()));
        }
        // Somebody may have stopped the first, or the host may have been short of something for a moment.
        Ok(match self.start(&connection, &self.blueprint)? {
            Ok(()) => Outcome::Started,
            Err(_) => Outcome::Refused(refusal.to_string()),
        })
    }

    /// The inner error is libvirt's refusal.
    fn start(
        &self,
        connection: &Connect,
        what: &Blueprint,
    ) -> Result<Result<(), Failure>, Failure> {
        remove(connection)?;
        let flags = sys::VIR_DOMAIN_START_PAUSED | sys::VIR_DOMAIN_START_AUTODESTROY;
        let started =
            self.create_files(what).map(|()| connection.create_domain_xml(&what.xml, flags));
        remove(connection)?;
        Ok(started?.map(drop).map_err(Failure::from))
    }

    fn create_files(&self, what: &Blueprint) -> io::Result<()> {
        // libvirt gives this directory to QEMU's user, and may be set up to change no other owner.
        let owner = fs::metadata(NVRAM_DIRECTORY).map_err(at(NVRAM_DIRECTORY.as_ref()))?;
        for (path, bytes) in &what.files {
            let file = create(path.as_ref())?;
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
            file.set_len(*bytes)?;
        }
        for (name, contents) in &self.tpm {
            let path = needs::tpm_directory(id()).join(name);
            staging::create_directory(paths::directory(&path), None, None)?;
            create(&path)?.write_all(contents)?;
        }
        Ok(())
    }
}

fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))
}

/// Also removes what a crash has left.
fn remove(connection: &Connect) -> Result<(), Failure> {
    calls::about(connection, id(), |domain| Ok(domain.destroy()?))?;
    for entry in [NVRAM_DIRECTORY, VARSTORE_DIRECTORY].iter().flat_map(fs::read_dir).flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(NAME) {
            if_present(fs::remove_file(entry.path()))?;
        }
    }
    Ok(if_present(fs::remove_dir_all(needs::tpm_directory(id()))).map(drop)?)
}

//! The checksums of VMs' device state, so that a round neither reads nor sends a file that has not changed.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant, SystemTime},
};

use crate::{
    files::{
        access, at,
        status::{Stamp, stamp_of},
    },
    libvirt::support::lock,
};

/// After this time a file is read again, so that damage on either host is found.
const KEPT_FOR: Duration = Duration::from_secs(3600);
/// A file that was written this recently could be written again without getting another time.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);

/// A file of device state, as it was at one instant.
pub(crate) struct State {
    /// BLAKE3, in hexadecimal.
    pub(crate) digest: String,
    /// `None` if the file was not read.
    pub(crate) contents: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct StateDigests(Mutex<BTreeMap<PathBuf, (Instant, Stamp, String)>>);

impl StateDigests {
    /// Spares the reading if an earlier one gave a digest that `suffices`, and the file's stamp is still the same.
    pub(crate) fn read(&self, path: &Path, suffices: impl Fn(&str) -> bool) -> io::Result<State> {
        access::open(path).and_then(|file| self.read_open(path, file, suffices)).map_err(at(path))
    }

    fn read_open(
        &self,
        path: &Path,
        mut file: File,
        suffices: impl Fn(&str) -> bool,
    ) -> io::Result<State> {
        let (now, before) = (SystemTime::now(), file.metadata()?);
        let (stamp, mut known) = (stamp_of(&before), lock(&self.0));
        known.retain(|_, (read, ..)| read.elapsed() < KEPT_FOR);
        if let Some((.., digest)) = known.get(path).filter(|it| it.1 == stamp && suffices(&it.2)) {
            return Ok(State { digest: digest.clone(), contents: None });
        }
        drop(known);
        let mut contents = Vec::new();
        file.read_to_end(&mut contents)?;
        let digest = blake3::hash(&contents).to_string();
        if now.duration_since(before.modified()?).is_ok_and(|it| it > SETTLES_WITHIN) {
            lock(&self.0).insert(path.into(), (Instant::now(), stamp, digest.clone()));
        }
        Ok(State { digest, contents: Some(contents) })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_a_settled_and_unchanged_file_is_not_read_again() {
        let (digests, mut file) =
            (StateDigests::default(), tempfile::NamedTempFile::new().unwrap());
        let path = file.path().to_owned();
        let is_read = |suffices| digests.read(&path, |_| suffices).unwrap().contents.is_some();
        assert_eq!([true, true].map(is_read), [true, true], "it was written a moment ago");
        file.as_file().set_modified(SystemTime::now() - 2 * SETTLES_WITHIN).unwrap();
        assert_eq!([true, true, false].map(is_read), [true, false, true]);
        file.write_all(b"a boot entry").unwrap();
        assert!(is_read(true));
    }
}

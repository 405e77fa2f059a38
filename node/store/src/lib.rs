//! Versioned JSON files that are replaced atomically.
//!
//! A file is one compact object: `{"format":KIND,"version":VERSION,` and then the record's own fields. The header is
//! beside those fields so that a release without it still reads version 1, after a downgrade or on shared storage.
//!
//! Invariants:
//! - Only a missing file reads as `None`. A damaged, newer or inaccessible one is an error.
//! - [`write()`] and [`remove`] never touch a file that [`read`] refuses.
//! - A change is durable on return, except by [`write_volatile`], and a crash leaves the old or the new contents.
//!
//! Every function blocks. The caller is the only writer of its file.

mod disk;
mod error;
pub mod reserve;
pub mod testing;
#[cfg(test)]
mod tests;

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use disk::{create_directory, list, replace, replace_from_reserve, sync_parent};
pub use error::{Cause, Error};

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file that anyone may read.
pub const PUBLIC: u32 = 0o644;

/// A stored record: a struct with named fields, none of them `format` or `version`, that ignores unknown fields.
pub trait Format: Serialize + DeserializeOwned {
    /// Its name in the header, which never changes.
    const KIND: &'static str;
    /// From 1. Raise it when an earlier release would misread the record.
    const VERSION: u32;

    /// Decodes a whole file of an earlier version; 0 is a file without a header. The default suits a record whose
    /// fields have not changed.
    fn upgrade(_version: u32, file: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(file)
    }
}

#[derive(Serialize)]
struct Envelope<'a, T> {
    format: &'static str,
    version: u32,
    #[serde(flatten)]
    record: &'a T,
}

#[derive(Default, Deserialize)]
struct Header {
    format: Option<String>,
    version: Option<u32>,
}

/// Reads a record; `None` if there is no such file.
pub fn read<T: Format>(path: &Path) -> Result<Option<T>, Error> {
    let file = disk::if_present(path, fs::read(path))?;
    file.map(|file| decode(&file).map_err(|cause| Error::new(path, cause))).transpose()
}

/// Stores a record as [`replace_from_reserve`] does, unless an unreadable file is in its place.
pub fn write<T: Format>(path: &Path, record: &T, mode: u32) -> Result<(), Error> {
    read::<T>(path)?;
    replace_from_reserve(path, &encode(record).map_err(|error| Error::writing(path, error))?, mode)
}

/// Replaces a record that need not survive a power cut. It is atomic, waits for no disk, and replaces any file.
pub fn write_volatile<T: Format>(path: &Path, record: &T, mode: u32) -> Result<(), Error> {
    let new = path.with_added_extension("new");
    let write = || {
        let mut file =
            fs::File::options().write(true).create(true).truncate(true).mode(mode).open(&new)?;
        file.write_all(&encode(record)?)?;
        fs::rename(&new, path)
    };
    write().map_err(|error| Error::writing(path, error))
}

/// Deletes a record, if there is one, unless it is unreadable.
pub fn remove<T: Format>(path: &Path) -> Result<(), Error> {
    read::<T>(path)?.map_or(Ok(()), |_| disk::remove(path))
}

fn encode<T: Format>(record: &T) -> io::Result<Vec<u8>> {
    let file = serde_json::to_vec(&Envelope { format: T::KIND, version: T::VERSION, record })?;
    // A file that does not decode could never be replaced.
    match decode::<T>(&file) {
        Ok(_) => Ok(file),
        Err(cause) => Err(io::Error::other(format!("the new record would be unreadable: {cause}"))),
    }
}

fn decode<T: Format>(file: &[u8]) -> Result<T, Cause> {
    let damaged = |error: serde_json::Error| Cause::Damaged(error.to_string());
    let header = match file.trim_ascii_start().first() {
        Some(b'{') => serde_json::from_slice(file).map_err(damaged)?,
        _ => Header::default(),
    };
    match (header.format, header.version.unwrap_or(0)) {
        (Some(kind), _) if kind != T::KIND => {
            Err(Cause::Damaged(format!("its format is {kind:?}, not {:?}", T::KIND)))
        }
        (Some(_), 0) => Err(Cause::Damaged("it has no version".into())),
        (_, found) if found > T::VERSION => Err(Cause::Newer { found, supported: T::VERSION }),
        (_, found) if found < T::VERSION => T::upgrade(found, file).map_err(damaged),
        _ => serde_json::from_slice(file).map_err(damaged),
    }
}

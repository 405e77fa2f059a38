//! Whether the disks of a shut-off VM are here, as they were at the host that it leaves.
//!
//! Such a VM comes as a definition alone, where hosts are said to share their disks. The host that it leaves
//! notes in the definition how large the file of each disk is and when it was last written. A file of the same
//! name that differs is another disk: the VM would be parted from its own.
//!
//! Nothing is said of block devices: a volume that hosts share may have its device only where it is in use.
//! Storage that hangs holds up whoever looks at it, so that is nothing for a thread that others wait for.

use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::MetadataExt;
use virt::connect::Connect;

use crate::libvirt::api::domain_xml::{Description, Disk};

/// Begins the note. libvirt drops comments when it takes a definition.
const NOTE: &str = "<!-- lifeboat disks:";

/// A file's size and its last writing, seconds since 1970 and nanoseconds.
#[derive(Debug, Clone, Copy)]
struct Seen {
    size: u64,
    written: (i64, i64),
}

impl Seen {
    /// Some tools that copy a file with its times keep whole seconds only.
    fn is_same(self, other: Self) -> bool {
        let (one, two) = (self.written, other.written);
        self.size == other.size && one.0 == two.0 && (one.1 == two.1 || one.1 == 0 || two.1 == 0)
    }
}

/// A disk on a file.
#[derive(Debug, Clone)]
pub(super) struct DiskFile {
    /// Its place among the disks of its VM.
    place: usize,
    /// As people know it.
    name: String,
    /// `None` if libvirt has no such pool here.
    path: Option<PathBuf>,
    /// Whether its VM may write to it. What nobody writes to may be a copy that every host has.
    written: bool,
}

/// The disks of a VM that are on files, or should be.
pub(super) fn of(connection: &Connect, description: &Description) -> Vec<DiskFile> {
    files(description, |pool| directory_of(connection, pool))
}

/// Where the volumes of a pool are. Of those that another host has made libvirt knows only after a refresh.
fn directory_of(connection: &Connect, pool: &str) -> Option<PathBuf> {
    let pool = connection.lookup_storage_pool_by_name(pool).ok()?;
    directory_in(&pool.xml_desc(0).ok()?)
}

/// Where the volumes of a pool are, by its XML. Of one that has no directory, nothing absolute.
fn directory_in(pool: &str) -> Option<PathBuf> {
    let target = pool.split_once("<target>").map_or("", |(_, target)| target);
    let path = target.split_once("<path>").and_then(|(_, path)| path.split_once("</path>"));
    Some(path.map_or("", |(path, _)| path).into())
}

fn files(
    description: &Description,
    directory_of: impl Fn(&str) -> Option<PathBuf>,
) -> Vec<DiskFile> {
    let file = |(place, disk): (usize, &Disk)| {
        let source = disk.source.as_deref()?;
        let (name, path) = match &disk.pool {
            Some(pool) => {
                let path = directory_of(pool).map(|directory| directory.join(source));
                (format!("{source} of pool {pool}"), path)
            }
            None => (source.to_owned(), Some(source.into())),
        };
        let is_file = |path: &PathBuf| path.is_absolute() && !path.starts_with("/dev");
        let written = disk.written;
        path.as_ref().is_none_or(is_file).then_some(DiskFile { place, name, path, written })
    };
    description.disks.iter().enumerate().filter_map(file).collect()
}

/// The definition with a note of its disks' files as this host sees them.
pub(super) fn noted(definition: &str, files: &[DiskFile]) -> String {
    let files = files.iter().filter(|file| file.written);
    let seen = files.filter_map(|file| Some((file.place, look(file.path.as_deref()?).ok()??)));
    let seen = seen.map(|(place, Seen { size, written })| {
        format!(" {place}:{size}:{}:{}", written.0, written.1)
    });
    let seen: String = seen.collect();
    format!("{definition}{NOTE}{seen} -->")
}

/// Why a VM of this definition could not start here with its own disks.
pub(super) fn missing_here(definition: &str, files: &[DiskFile]) -> Option<String> {
    let noted = read(definition);
    files.iter().find_map(|file| {
        let here = file.path.as_deref().map(look);
        let problem = match here {
            None => "is not on this host",
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => "is not on this host",
            // What may not be looked at may well be there.
            Some(Err(_)) => return None,
            Some(Ok(here)) => {
                let there = noted.iter().find(|(place, _)| *place == file.place);
                let both = here.zip(there.map(|(_, seen)| *seen));
                if both.is_none_or(|(here, there)| here.is_same(there)) {
                    return None;
                }
                "is another one on this host, of another size or written at another time"
            }
        };
        Some(format!(
            "its disk {} {problem}. If hosts share no disks at all, say copy_storage = true",
            file.name
        ))
    })
}

/// Size and last writing of a file; `None` if what is there is none.
fn look(path: &Path) -> io::Result<Option<Seen>> {
    let named = fs::metadata(path).or_else(|error| match fs::read_link(path) {
        // Its device may be there only where it is in use.
        Ok(device) if device.starts_with("/dev") => path.symlink_metadata(),
        _ => Err(error),
    })?;
    if !named.is_file() {
        return Ok(None);
    }
    // A network file system may go by what it remembers until the file is opened.
    let opened = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    let known = opened.and_then(|file| file.metadata()).unwrap_or(named);
    Ok(Some(Seen { size: known.len(), written: (known.mtime(), known.mtime_nsec()) }))
}

fn read(definition: &str) -> Vec<(usize, Seen)> {
    let Some((_, note)) = definition.rsplit_once(NOTE) else { return Vec::new() };
    let seen = note.split_whitespace().filter_map(|one| {
        let mut parts = one.split(':');
        let place = parts.next()?.parse().ok()?;
        let size = parts.next()?.parse().ok()?;
        let written = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((place, Seen { size, written }))
    });
    seen.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::domain_xml;

    const DEFINITION: &str = "<domain type='qemu'><name>web</name></domain>";

    fn on(disks: &[(&str, Option<&str>, bool)]) -> Vec<DiskFile> {
        let disk = |(source, pool, written): &(&str, Option<&str>, bool)| Disk {
            source: Some((*source).into()),
            pool: pool.map(Into::into),
            written: *written,
            ..Disk::default()
        };
        let disks = disks.iter().map(disk).collect();
        files(&Description { disks, ..Description::default() }, |pool| {
            let path = match pool {
                "images" => "<pool><source><dir path='/x'/></source><target><path>/nowhere</path>",
                "ceph" => "<pool type='rbd'><source><name>rbd</name></source></pool>",
                _ => return None,
            };
            directory_in(path)
        })
    }

    #[test]
    fn a_disk_that_is_not_here_is_named() {
        let here = std::env::current_exe().expect("this program has a file");
        let here = here.to_str().expect("its name is text");
        let fine =
            on(&[(here, None, true), ("/dev/nowhere", None, true), ("web", Some("ceph"), true)]);
        assert_eq!(missing_here(DEFINITION, &fine), None);
        for (disk, pool, told) in [
            ("/nowhere/web.img", None, "its disk /nowhere/web.img is not on this host"),
            ("web.img", Some("images"), "its disk web.img of pool images is not on this host"),
            ("web.img", Some("other"), "its disk web.img of pool other is not on this host"),
        ] {
            let missing = missing_here(DEFINITION, &on(&[(here, None, true), (disk, pool, false)]));
            assert!(missing.as_ref().is_some_and(|why| why.contains(told)), "{missing:?}");
        }
    }

    #[test]
    fn a_disk_of_the_same_name_that_is_another_one_is_named() {
        let directory = std::env::temp_dir().join(format!("lifeboat-disks-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let image = directory.join("web.img");
        fs::write(&image, [0; 10]).unwrap();
        let name = image.to_str().unwrap();
        for written in [true, false] {
            let disks = on(&[("/dev/nowhere", None, true), (name, None, written)]);
            let definition = noted(DEFINITION, &disks);
            assert_eq!(domain_xml::describe(&definition), domain_xml::describe(DEFINITION));
            assert_eq!(missing_here(&definition, &disks), None, "it is the same");
            fs::write(&image, [0; 11]).unwrap();
            let told = missing_here(&definition, &disks);
            assert_eq!(told.is_some_and(|why| why.contains("web.img is another one")), written);
            fs::write(&image, [0; 10]).unwrap();
        }
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_link_to_a_device_that_is_not_active_here_is_no_missing_file() {
        let link = std::env::temp_dir().join(format!("lifeboat-link-{}", std::process::id()));
        std::os::unix::fs::symlink("/dev/nowhere/web", &link).unwrap();
        assert_eq!(missing_here(DEFINITION, &on(&[(link.to_str().unwrap(), None, true)])), None);
        fs::remove_file(link).unwrap();
    }
}

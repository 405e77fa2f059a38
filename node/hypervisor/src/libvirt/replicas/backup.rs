//! A libvirt backup job in pull mode, which serves a running guest's disks as they were at one instant.
//!
//! Before the guest overwrites a block, QEMU saves the old one in a scratch file. If that failed for lack of space,
//! so would the guest's write. So the job ends before space runs out.

use std::{
    collections::BTreeSet,
    io,
    net::Shutdown,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use quick_xml::escape::escape;
use serde_json::json;
use virt::domain::Domain;

use crate::{
    files::{
        access, at,
        nbd::{Context, Nbd},
        paths, removal,
        status::{self, Filesystem},
    },
    libvirt::{
        activity::interrupt::Interrupt,
        api::{failure::Failure, jobs, monitor, raw, sockets},
        compat::sockets as compat,
        disks::{
            bitmaps,
            memory_bitmaps::{self, BITMAP_SOCKET},
            overlay,
        },
        needs::Item,
    },
};

const SOCKET: &str = "lb-job.sock";
const EXPORTED_BITMAP: &str = "lifeboat-export";
/// AppArmor's helper reads images outside libvirt's directories only if their names end like images'.
pub(super) const SCRATCH: &str = ".lifeboat-scratch.qcow2";
/// More than a guest writes between two looks and while the job ends.
pub(super) const SPARE_BYTES: u64 = 256 << 20;
const SPACE_POLL: Duration = Duration::from_millis(100);
const END_POLL: Duration = Duration::from_millis(20);
/// libvirt closes the scratch files a little after it reports the job's end.
const CLOSES_WITHIN: Duration = Duration::from_secs(2);
const ENDS_WITHIN: Duration = Duration::from_secs(15);
pub(super) const LOW_ON_SPACE: &str =
    "the file system of the VM's disks at the source is almost full; free some space there";

/// A job that has begun. [`end`] ends it.
pub(super) struct Backup {
    socket: PathBuf,
    interrupt: Arc<Interrupt>,
    /// Dropping it, or sending to it, stops the thread that watches the free space.
    watching: mpsc::Sender<()>,
}

pub(super) fn scratch(item: &Item) -> PathBuf {
    paths::sibling(&item.file_path(), "", SCRATCH)
}

pub(super) fn has_space(files: &[PathBuf]) -> bool {
    files.iter().all(|file| Filesystem::of(file).is_ok_and(|it| it.spare_bytes >= SPARE_BYTES))
}

impl Backup {
    /// Each disk comes with the lineage whose bitmap to export, if any. `checkpoint` is created at the same instant.
    pub(super) fn begin(
        domain: &Domain,
        disks: &[(&Item, Option<u64>)],
        checkpoint: Option<&str>,
        interrupt: &Arc<Interrupt>,
    ) -> Result<Self, Failure> {
        let socket = sockets::domain_directory(domain)?.join(SOCKET);
        let files: Vec<PathBuf> = disks.iter().map(|(item, _)| scratch(item)).collect();
        removal::remove_all(files.iter().chain([&socket]))?;
        // QEMU 7.2 crashes if a monitoring tool asks for statistics while libvirt has it format an image.
        for ((item, _), file) in disks.iter().zip(&files) {
            overlay::create_image(item, file).map_err(at(file))?;
        }
        for lineage in BTreeSet::from_iter(disks.iter().filter_map(|(_, since)| *since)) {
            let tracked = disks.iter().filter(|(_, since)| *since == Some(lineage));
            let declared = bitmaps::checkpoint(lineage, tracked.map(|(item, _)| *item));
            declared.map(|xml| bitmaps::declare(domain, &xml)).transpose()?;
        }
        let begun = jobs::begin_backup(domain, &describe(&socket, disks), checkpoint);
        bitmaps::forget_checkpoints(domain)?;
        begun?;

        let ((watching, stopped), watched) = (mpsc::channel(), Arc::clone(interrupt));
        thread::Builder::new().name("backup-space".into()).spawn(move || {
            while stopped.recv_timeout(SPACE_POLL) == Err(mpsc::RecvTimeoutError::Timeout) {
                if !has_space(&files) {
                    watched.trigger(LOW_ON_SPACE);
                }
            }
        })?;
        Ok(Self { socket, interrupt: Arc::clone(interrupt), watching })
    }

    /// Call it when the job has ended.
    pub(super) fn stop_watching(&self) {
        // The thread may have ended.
        let _ = self.watching.send(());
    }

    /// That of the job's NBD server.
    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    /// `dirty`: with the bitmap that the disk was begun with.
    pub(super) fn open(&self, item: &Item, dirty: bool) -> io::Result<Nbd> {
        let stream = UnixStream::connect(&self.socket).map_err(at(&self.socket))?;
        self.interrupt.watch(&stream)?;
        let context = if dirty { Context::Dirty(EXPORTED_BITMAP) } else { Context::Zeros };
        // QEMU 7.2 hangs at the job's end while a client has neither finished its handshake nor left.
        let handle = stream.try_clone()?;
        Nbd::open(stream, item.target.as_deref().unwrap_or_default(), context)
            .inspect_err(|_| _ = handle.shutdown(Shutdown::Both))
    }
}

/// Ends Lifeboat's backup job, if one runs, and removes its scratch files. Leaves another tool's job alone.
pub(super) fn end(domain: Option<&Domain>, scratch: &[PathBuf]) -> Result<(), Failure> {
    if let Some(domain) = domain {
        let runs = || jobs::backup(domain).map(|xml| xml.is_some_and(|xml| xml.contains(SCRATCH)));
        if runs()? {
            raw::abort_job(domain)?;
        }
        let asked = Instant::now();
        while runs()? {
            if asked.elapsed() > ENDS_WITHIN {
                return Err(Failure::Refused("libvirt does not end the backup job".into()));
            }
            thread::sleep(END_POLL);
        }
        await_closed(domain, scratch)?;
        bitmaps::forget_checkpoints(domain)?;
        if let Ok(socket) = bitmap_socket(domain) {
            memory_bitmaps::stop_server(domain, &socket)?;
        }
    }
    Ok(removal::remove_all(scratch)?)
}

/// Waits until QEMU has closed the scratch files. It could not migrate with one that is open and deleted.
fn await_closed(domain: &Domain, scratch: &[PathBuf]) -> Result<(), Failure> {
    let is_open = |file: &PathBuf| access::open(file).is_ok_and(|it| status::has_user(&it));
    let ended = Instant::now();
    while scratch.iter().any(is_open) && domain.is_active()? {
        if ended.elapsed() > ENDS_WITHIN {
            return Err(Failure::Refused("QEMU does not end the backup job".into()));
        }
        if ended.elapsed() > CLOSES_WITHIN {
            end_forgotten_job(domain, scratch)?;
        }
        thread::sleep(END_POLL);
    }
    Ok(())
}

/// Takes the next step to end a job through QEMU's monitor. libvirtd forgets those steps if it is restarted meanwhile.
fn end_forgotten_job(domain: &Domain, scratch: &[PathBuf]) -> Result<(), Failure> {
    let socket = compat::socket(&sockets::domain_directory(domain)?, SOCKET, compat::JOB_SOCKET);
    memory_bitmaps::stop_server(domain, &socket)?;
    let all = monitor::execute(domain, "query-jobs", json!({}))?;
    let job = monitor::items(&all).find(|it| it["type"] == "backup");
    // A backup that libvirt knows is another tool's.
    let (Some(job), None) = (job, jobs::backup(domain)?) else {
        return scratch.iter().try_for_each(|file| monitor::close(domain, file).map(drop));
    };
    let command = match job["status"].as_str() {
        Some("concluded") => "job-dismiss",
        Some("aborting") => return Ok(()),
        _ => "job-cancel",
    };
    monitor::execute(domain, command, json!({ "id": job["id"] })).map(drop)
}

/// [`end`] stops a server that listens there.
pub(super) fn bitmap_socket(domain: &Domain) -> Result<PathBuf, Failure> {
    Ok(compat::socket(&sockets::domain_directory(domain)?, BITMAP_SOCKET, compat::BITMAP_SOCKET))
}

fn describe(socket: &Path, disks: &[(&Item, Option<u64>)]) -> String {
    let disk = |(item, since): &(&Item, Option<u64>)| {
        let mode = since.map_or("backupmode='full'".to_owned(), |lineage| {
            format!(
                "backupmode='incremental' incremental='{}' exportbitmap='{EXPORTED_BITMAP}'",
                bitmaps::name(lineage)
            )
        });
        format!(
            "<disk name='{}' backup='yes' type='file' {mode}><driver type='qcow2'/><scratch file='{}'/></disk>",
            escape(item.target.as_deref().unwrap_or_default()),
            escape(scratch(item).to_string_lossy())
        )
    };
    format!(
        "<domainbackup mode='pull'><server transport='unix' socket='{}'/><disks>{}</disks></domainbackup>",
        escape(socket.to_string_lossy()),
        disks.iter().map(disk).collect::<String>()
    )
}

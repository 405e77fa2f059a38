//! Reads one disk of a [`Capture`]: from its backup job, or from its file while no guest writes to that.

use std::{io, ops::Range};

use lifeboat_replica::{
    disks::{self, CapturedDisk, Disk},
    round::BufferedDisk,
};

use super::{
    backup,
    buffer::Buffer,
    capture::{Capture, Subject},
};
use crate::{
    files::{
        export::{Export, Mode},
        nbd::{Context, Nbd},
    },
    libvirt::{
        api::failure::Failure,
        disks::{bitmaps, memory_bitmaps},
        host::volumes,
        needs::Item,
        records::protection::Changes,
    },
};

/// The disk is opened when it is first read.
pub(super) struct Captured<'a> {
    capture: &'a Capture<'a>,
    /// Among the subject's disks.
    index: usize,
    reader: Option<Reader>,
    buffer: Buffer,
}

enum Reader {
    Job(Nbd),
    File(Export),
}

impl Reader {
    fn nbd(&mut self) -> &mut Nbd {
        match self {
            Self::Job(nbd) | Self::File(Export { nbd, .. }) => nbd,
        }
    }
}

impl<'a> Captured<'a> {
    /// One for each of the subject's disks.
    pub(super) fn all(capture: &'a Capture<'a>) -> Vec<Self> {
        let buffers = capture.subject.disks.iter().map(|it| Buffer::beside(backup::scratch(it.0)));
        let disk = |(index, buffer)| Self { capture, index, reader: None, buffer };
        buffers.enumerate().map(disk).collect()
    }

    /// Frees the buffer's space, for a round that keeps its backup job.
    pub(super) fn clear_buffer(&mut self) {
        self.buffer = Buffer::beside(backup::scratch(self.item()));
    }

    /// Call it before the backup job ends.
    pub(super) fn close(&mut self) {
        self.reader = None;
    }

    fn item(&self) -> &'a Item {
        self.capture.subject.disks[self.index].0
    }

    fn is_blank(&self) -> bool {
        self.capture.subject.manifest.is_blank(self.item())
    }

    fn open(&self, bitmap: Option<&str>) -> io::Result<Reader> {
        let item = self.item();
        if let Some(backup) = self.capture.backup.as_ref().filter(|_| item.changing) {
            return backup.open(item, bitmap.is_some()).map(Reader::Job);
        }
        if let Some(volume) = &item.volume {
            let Subject { host, domain, .. } = *self.capture.subject;
            let export = domain
                .connect()
                .map_err(Failure::from)
                .and_then(|it| volumes::read(host, &it, volume));
            return export.map(Reader::File).map_err(io::Error::other);
        }
        let mode = Mode::Read(bitmap.map_or(Context::Zeros, Context::Dirty));
        let sockets = self.capture.subject.host.nbd_sockets();
        Export::open_chain(&sockets, &[item.top()], mode).map(Reader::File)
    }

    fn nbd(&mut self) -> io::Result<&mut Nbd> {
        let mut reader = self.reader.take().map_or_else(|| self.open(None), Ok)?;
        if reader.nbd().size() != self.size() {
            return Err(io::Error::other(format!("{} was resized meanwhile", self.item().name)));
        }
        Ok(self.reader.insert(reader).nbd())
    }

    fn read_saved_bitmap(&self, since: u64) -> io::Result<Vec<Range<u64>>> {
        let (host, vm) = (self.capture.subject.host, self.capture.subject.manifest.vm);
        let (file, name) = (
            host.records.protections.saved_bitmaps(vm).file(&self.item().name),
            bitmaps::name(since),
        );
        let mode = Mode::Read(Context::Dirty(&name));
        Export::open(&host.nbd_sockets(), &file, "qcow2", mode)?.nbd.all_flagged()
    }

    fn read_memory_bitmap(&self, since: u64) -> Result<Vec<Range<u64>>, Failure> {
        let (domain, backup) = (self.capture.subject.domain, self.capture.backup.as_ref());
        let nodes = self.capture.nodes.as_ref();
        let nodes = nodes.ok_or_else(|| Failure::Refused("QEMU did not list its disks".into()))?;
        let socket = match backup {
            Some(backup) => backup.socket().to_owned(),
            None => {
                let socket = backup::bitmap_socket(domain)?;
                memory_bitmaps::start_server(domain, &socket).map(|()| socket)?
            }
        };
        nodes.read(domain, self.item(), since, &socket)
    }
}

impl Disk for Captured<'_> {
    /// QEMU rounds a raw file up to whole sectors.
    fn size(&self) -> u64 {
        self.item().virtual_size().unwrap_or(0).next_multiple_of(512)
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        if self.is_blank() { Ok(vec![range]) } else { self.nbd()?.flagged(range) }
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        if self.is_blank() {
            bytes.fill(0);
            return Ok(());
        }
        if self.buffer.read(offset, bytes)? { Ok(()) } else { self.nbd()?.read(offset, bytes) }
    }
}

impl BufferedDisk for Captured<'_> {
    /// A disk that no guest writes to can be read without the backup job.
    fn buffer(&mut self, range: Range<u64>) -> io::Result<bool> {
        if !self.item().changing || range.is_empty() {
            return Ok(true);
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.read(range.start, &mut bytes)?;
        self.buffer.add(range.start, &bytes)
    }
}

impl CapturedDisk for Captured<'_> {
    /// Only those since the capture that the subject names for this disk are known.
    fn changes(&mut self, since: u64) -> disks::Changes {
        let dirty = match self.capture.changes[self.index] {
            _ if self.capture.subject.disks[self.index].1 != Some(since) => {
                return disks::Changes::Unknown;
            }
            Changes::None => return disks::Changes::None,
            Changes::Unknown => return disks::Changes::Unknown,
            Changes::InMemory => self.read_memory_bitmap(since),
            Changes::Saved => self.read_saved_bitmap(since).map_err(Failure::from),
            Changes::InBitmap => {
                let reader = self.open(Some(&bitmaps::name(since)));
                reader.and_then(|mut it| it.nbd().all_flagged()).map_err(Failure::from)
            }
        };
        dirty.map(disks::Changes::Within).unwrap_or_else(|error| {
            tracing::info!(disk = self.item().name, %error, "comparing a disk in full");
            disks::Changes::Unknown
        })
    }

    fn is_tracked(&self) -> bool {
        self.capture.tracking[self.index] != Changes::Unknown
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use lifeboat_replica::suite::Guest;
    use virt::{domain::Domain, sys};

    use super::{
        super::capture::{self, Hold},
        *,
    };
    use crate::libvirt::{
        api::domain::id_of,
        host::{Host, describe},
    };

    /// A guest with one virtio disk.
    pub(crate) struct Running<'a> {
        pub(crate) host: &'a Host,
        pub(crate) domain: &'a Domain,
    }

    impl Guest for Running<'_> {
        fn write(&mut self, Range { start, end }: Range<u64>, byte: u8) {
            let how = if byte == 0 { "-z".into() } else { format!("-P {byte}") };
            let device = "/machine/peripheral/virtio-disk0/virtio-backend";
            let command = format!("qemu-io -d {device} \"write -q {how} {start} {}\"", end - start);
            let flags = sys::VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP;
            self.domain.qemu_monitor_command(&command, flags).unwrap();
        }

        fn capture(
            &mut self,
            since: Option<u64>,
            kept: &[u64],
            during: &mut dyn FnMut(&mut Self, &mut dyn CapturedDisk, u64),
        ) {
            let (host, domain, vm) = (self.host, self.domain, id_of(self.domain).unwrap());
            let manifest = &describe::manifest(host, domain, vm).unwrap();
            let (disks, needed) = (vec![(&manifest.items[0], since)], kept.into());
            let subject =
                Subject { host, domain, manifest, disks, state: vec![], needed, may_freeze: false };
            let capture = Capture::take(&subject, Hold::Backup(&Arc::default(), None)).unwrap();
            during(self, &mut Captured::all(&capture)[0], capture.lineage);
            capture::release(host, Some(domain), vm).unwrap();
        }
    }
}

//! Reads the screen and the serial output of a test copy.

use std::{
    io::{Read, Seek, SeekFrom},
    path::Path,
};

use virt::{connect::Connect, domain::Domain, stream::Stream};

use crate::{
    VmId,
    files::access,
    libvirt::api::{
        failure::Failure,
        xml::{self, Query},
    },
    points::Console,
};

const LARGEST_IMAGE: usize = 4 << 20;
const SERIAL_BYTES: u64 = 2000;

pub(in crate::libvirt) fn of(connection: &Connect, vm: VmId) -> Result<Console, Failure> {
    let Some(domain) = super::running(connection, vm)? else { return Ok(Console::default()) };
    let text = domain.xml_desc(0)?;
    let document = xml::parse(&text)?;
    let root = document.root_element();
    let serial =
        root.attribute_at("devices/serial/log", "file").and_then(|it| end_of(Path::new(it)));
    let png = root.first("devices/video").and_then(|_| screenshot(connection, &domain));
    Ok(Console { png, serial: serial.unwrap_or_default() })
}

fn screenshot(connection: &Connect, domain: &Domain) -> Option<Vec<u8>> {
    let stream = Stream::new(connection, 0).ok()?;
    let is_png = domain.screenshot(&stream, 0, 0).ok()? == "image/png";
    let (mut image, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
    while is_png && image.len() <= LARGEST_IMAGE {
        match stream.recv(&mut buffer).ok().and_then(|it| usize::try_from(it).ok()) {
            Some(0) => return stream.finish().ok().map(|()| image),
            Some(length) => image.extend(&buffer[..length]),
            None => break,
        }
    }
    // It may have failed already.
    let _ = stream.abort();
    None
}

fn end_of(log: &Path) -> Option<String> {
    let (mut file, mut bytes) = (access::open(log).ok()?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(SERIAL_BYTES))).ok()?;
    file.take(SERIAL_BYTES).read_to_end(&mut bytes).ok()?;
    Some(
        String::from_utf8_lossy(&bytes)
            .chars()
            .filter(|it| *it == '\n' || !it.is_control())
            .collect(),
    )
}

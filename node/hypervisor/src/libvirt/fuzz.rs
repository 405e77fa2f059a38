//! What the driver reads from other hosts, for the fuzzer.

use std::{
    fs::File,
    io::{self, Write},
    net::Shutdown,
    os::{fd::AsRawFd, unix::net::UnixStream},
    sync::LazyLock,
    thread,
};

use lifeboat_replica::{
    blocks::{self, Ledger},
    live,
    position::Position,
};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{
    confine::{filter, permit::Permit, rpc},
    needs::{references, rewrite::Rewrite},
};
use crate::files::{
    channel::FileChannel,
    copy,
    export::{Export, Mode},
    image::Qcow2,
    save,
};

static PERMIT: LazyLock<Permit> = LazyLock::new(|| {
    serde_json::from_str(include_str!("confine/permit-1.json")).expect("it is the fixture")
});

pub(crate) fn libvirt_calls(mut bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    while let Ok(message) = rpc::read(&mut bytes) {
        if let Err(why) = filter::check(&PERMIT, &message) {
            let denial = rpc::denial(&message, &why.to_string());
            assert_eq!(rpc::read(&denial[..]).ok(), Some(denial), "a denial is one whole message");
        }
    }
    drop(filter::check(&PERMIT, &prepare(&text)));
    if let Ok(document) = super::api::xml::parse(&text) {
        drop((
            references::of_domain(document.root_element(), &[]),
            Rewrite::default().apply(&text),
        ));
    }
}

/// The call that begins the migration of a definition.
pub(crate) fn prepare(definition: &str) -> Vec<u8> {
    let text = |key, value| {
        [rpc::string(key), rpc::words(&[virt::sys::VIR_TYPED_PARAM_STRING]), rpc::string(value)]
            .concat()
    };
    let (header, end) = (
        rpc::words(&[rpc::REMOTE, 1, rpc::PREPARE, 0, 1, 0, 2]),
        rpc::words(&[0, virt::sys::VIR_MIGRATE_PAUSED]),
    );
    rpc::framed(&[
        &header,
        &text("migrate_uri", "unix:///run/q"),
        &text("destination_xml", definition),
        &end,
    ])
}

pub(crate) fn image_headers(bytes: &[u8]) {
    let file = in_memory(bytes);
    if let Ok(Some(header)) = Qcow2::read(&file) {
        drop((header.backing_path("/srv/pool/top".as_ref()), header.compressed_bytes(&file)));
    }
    drop(save::read(bytes));
}

/// The first byte chooses a file copy, a batch or a round.
pub(crate) fn file_transfer(bytes: &[u8]) -> io::Result<()> {
    let Some((kind, bytes)) = bytes.split_first() else { return Ok(()) };
    let (own, mut peer) = UnixStream::pair()?;
    peer.write_all(bytes).and_then(|()| peer.shutdown(Shutdown::Write))?;
    thread::spawn(move || io::copy(&mut peer, &mut io::sink()));
    let channel = FileChannel::new(own);
    match kind {
        b'c' => copy::receive(&channel, &in_memory(&[1; 100]), 100, None).map(drop),
        b'i' | b'r' => {
            let (directory, file) = (std::env::temp_dir(), in_memory(&[1; 8192]));
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            let sockets = directory.join("lifeboat-fuzz");
            let mut export = Export::open(&sockets, path.as_ref(), "raw", Mode::Write)?;
            if *kind == b'r' {
                return blocks::receive(&channel, &mut export.nbd, &mut Unlimited);
            }
            let mut bytes = Vec::new();
            loop {
                live::receive(&channel, &mut bytes)?.apply(&bytes, &mut export.nbd)?;
            }
        }
        _ => Ok(()),
    }
}

struct Unlimited;

impl Ledger for Unlimited {
    fn admit(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn differs(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn reached(&mut self, _: Position, _: bool) -> io::Result<()> {
        Ok(())
    }
}

fn in_memory(bytes: &[u8]) -> File {
    let mut file = File::from(memfd_create("fuzz", MemfdFlags::CLOEXEC).expect("memory is left"));
    file.write_all(bytes).map(|()| file).expect("memory is left")
}

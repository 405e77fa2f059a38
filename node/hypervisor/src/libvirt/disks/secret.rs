//! Hands one of libvirt's secrets to QEMU's tools.
//!
//! libvirt gives a private secret only to its own QEMU, so that is read from libvirt's store. Since 12.1, the store may be
//! encrypted (libvirt's "Secret storage and encryption"). QEMU decrypts the same format.
//!
//! Invariant: a secret and its key are only in memory, and never on a command line.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::AsRawFd,
    path::Path,
    process::Command,
};

use data_encoding::BASE64;
use roxmltree::Node;
use rustix::fs::{MemfdFlags, memfd_create};
use virt::{connect::Connect, sys};

use crate::{
    files::{at, if_present},
    libvirt::api::failure::Failure,
};

/// The id of QEMU's object for the secret.
pub(super) const ID: &str = "lifeboat";
const CONFIGURATION: &str = "/etc/libvirt";
/// The name of the credential that systemd passes to libvirt, and where libvirt's unit seals it.
const CREDENTIAL: &str = "secrets-encryption-key";
const SEALED_KEY: &str = "/var/lib/libvirt/secrets/secrets-encryption-key";
/// An encrypted value begins with its initialisation vector.
const IV_BYTES: usize = 16;

pub(super) enum Secret {
    Plain(File),
    /// With AES-256 in CBC mode.
    Encrypted {
        key: File,
        iv: String,
        value: File,
    },
}

impl Secret {
    /// The one that a disk's `<secret>` element names.
    pub(super) fn find<'a>(connection: &Connect, named: Node<'a, 'a>) -> Result<Self, Failure> {
        let kind = match named.attribute("type") {
            Some("ceph") => sys::VIR_SECRET_USAGE_TYPE_CEPH,
            _ => sys::VIR_SECRET_USAGE_TYPE_ISCSI,
        };
        let secret = match named.attribute("uuid") {
            Some(uuid) => connection.lookup_secret_by_uuid_string(uuid)?,
            None => connection.lookup_secret_by_usage(
                kind.cast_signed(),
                named.attribute("usage").unwrap_or_default(),
            )?,
        };
        match secret.value(0) {
            Ok(value) => Ok(Self::Plain(in_memory(&value)?)),
            Err(error) => {
                Ok(Self::stored(CONFIGURATION.as_ref(), &secret.uuid_string()?)?.ok_or(error)?)
            }
        }
    }

    fn stored(configuration: &Path, uuid: &str) -> io::Result<Option<Self>> {
        let read = |suffix: &str| {
            let file = configuration.join(format!("secrets/{uuid}.{suffix}"));
            let decode = |it: Vec<u8>| BASE64.decode(it.trim_ascii()).map_err(io::Error::other);
            if_present(fs::read(&file).and_then(decode)).map_err(at(&file))
        };
        if let Some(value) = read("base64")? {
            return in_memory(&value).map(Self::Plain).map(Some);
        }
        let Some(bytes) = read("aes256cbc")? else { return Ok(None) };
        let (iv, value) = bytes.split_at(IV_BYTES.min(bytes.len()));
        let key = key(configuration).map_err(|error| {
            io::Error::other(format!(
                "the secret {uuid} is private, and libvirt's key for it cannot be read ({error}); define it without private='yes'"
            ))
        })?;
        let (key, value) = (in_memory(&key)?, in_memory(value)?);
        Ok(Some(Self::Encrypted { key, iv: BASE64.encode(iv), value }))
    }

    /// The options that define [`ID`]. They are valid for as long as this exists.
    pub(super) fn arguments(&self) -> Vec<String> {
        let object = |id: &str, file: &File| {
            let file = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            format!("--object=secret,id={id},file={file}")
        };
        match self {
            Self::Plain(value) => vec![object(ID, value)],
            Self::Encrypted { key, iv, value } => {
                vec![object("key", key), format!("{},keyid=key,iv={iv}", object(ID, value))]
            }
        }
    }
}

/// Looks where libvirt does: in `secret.conf`, and otherwise among systemd's credentials.
fn key(configuration: &Path) -> io::Result<Vec<u8>> {
    let settings = if_present(fs::read_to_string(configuration.join("secret.conf")))?;
    let named = settings.iter().flat_map(|it| it.lines()).find_map(|line| {
        let value = line.trim().strip_prefix("secrets_encryption_key")?.trim().strip_prefix('=')?;
        value.split(['"', '\'']).nth(1).map(Path::new)
    });
    if let Some(file) = named {
        return fs::read(file).map_err(at(file));
    }
    let passed = |unit| fs::read(format!("/run/credentials/{unit}.service/{CREDENTIAL}")).ok();
    ["virtsecretd", "libvirtd"].into_iter().find_map(passed).map_or_else(unseal, Ok)
}

/// systemd hides the credentials of a unit that has a mount namespace of its own.
fn unseal() -> io::Result<Vec<u8>> {
    let mut command = Command::new("systemd-creds");
    command.args(["decrypt", "--name", CREDENTIAL, SEALED_KEY, "-"]);
    let output = command.output().map_err(at("systemd-creds".as_ref()))?;
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

fn in_memory(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create(ID, MemfdFlags::CLOEXEC)?);
    file.write_all(bytes).map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::image;

    #[test]
    fn qemu_opens_an_image_with_a_secret_that_libvirt_12_has_encrypted() {
        let top = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| fs::write(top.path().join(name), bytes).unwrap();
        fs::create_dir(top.path().join("secrets")).unwrap();
        // libvirt 12.8 has stored "open sesame" so, with this key.
        write("secrets/new.aes256cbc", b"Laedti64AKBk6VJIddPg1y7hIkDK46lOy73xPaV8uRA=");
        write("key", &BASE64.decode(b"e0e672S80U8QEVmqL+3fLr5Q26CTWlZz9DQfKEhmH7k=").unwrap());
        let key = top.path().join("key");
        write("secret.conf", format!("#x\n secrets_encryption_key = {key:?}\n").as_bytes());
        write("secrets/old.base64", BASE64.encode(b"open sesame").as_bytes());
        write("secrets/other.base64", BASE64.encode(b"open barley").as_bytes());

        let run = |uuid: &str, words: &str, path: &Path, operands: &[&str]| {
            let secret = Secret::stored(top.path(), uuid).unwrap().unwrap();
            let own = secret.arguments();
            let words = Vec::from_iter(words.split(' ').chain(own.iter().map(String::as_str)));
            image::run(&words, path, operands)
        };
        let file = top.path().join("disk");
        let create = "create -f luks -o key-secret=lifeboat,iter-time=1,hash-alg=sha512";
        run("old", create, &file, &["1M"]).unwrap();
        let options = format!("driver=luks,key-secret={ID},file.filename={}", file.display());
        let opens =
            |uuid| run(uuid, "map --output=json --image-opts", options.as_ref(), &[]).is_ok();
        assert_eq!(["old", "new", "other"].map(opens), [true, true, false]);
        assert!(Secret::stored(top.path(), "none").unwrap().is_none());
    }
}

//! Reads and writes a [`Volume`] through `qemu-nbd`, with the credentials that libvirt has on this host.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use lifeboat_replica::{
    disks::{Disk, WritableDisk},
    ranges::between,
};
use roxmltree::Node;
use virt::connect::Connect;

use super::secret::{self, Secret};
use crate::{
    files::{
        chunks::CHUNK_BYTES,
        export::{Export, Mode},
        image, sharing,
    },
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        needs::volumes::Volume,
    },
};

/// A volume as QEMU's tools open it.
pub(crate) struct Opener {
    options: String,
    secret: Option<Secret>,
    /// That of a file or a block device.
    pub(crate) path: Option<PathBuf>,
    is_rbd: bool,
}

impl Opener {
    pub(crate) fn new(connection: &Connect, volume: &Volume) -> Result<Self, Failure> {
        let text = volume.wiring.to_xml();
        let document = xml::parse(&text)?;
        let source = document.root_element().first("source").ok_or_else(|| unsupported("it"))?;
        let path = match (source.attribute("pool"), source.attribute("volume")) {
            (Some(pool), Some(name)) => Some(
                connection
                    .lookup_storage_pool_by_name(pool)?
                    .lookup_storage_vol_by_name(name)?
                    .path()?,
            ),
            _ => source.attribute("file").or(source.attribute("dev")).map(Into::into),
        };
        let path = path.map(PathBuf::from);
        if let Some((path, identity)) = path.as_ref().zip(volume.identity.as_ref())
            && sharing::identity(&path.metadata()?)? != *identity
        {
            return Err(Failure::Refused("its path leads to another device now".into()));
        }
        let format = volume.wiring.format.as_deref().unwrap_or("raw");
        if !["raw", "qcow2"].contains(&format) {
            return Err(unsupported(&format!("the format {format}")));
        }
        let options = options(source, path.as_deref())?.into_iter();
        let options =
            options.map(|(key, value)| format!(",file.{key}={}", value.replace(',', ",,")));
        Ok(Self {
            options: format!("driver={format}{}", String::from_iter(options)),
            secret: source
                .first("auth/secret")
                .map(|it| Secret::find(connection, it))
                .transpose()?,
            path,
            is_rbd: source.attribute("protocol") == Some("rbd") && format == "raw",
        })
    }

    pub(crate) fn open(&self, sockets: &Path, mode: Mode<'_>) -> io::Result<Export> {
        Export::open_remote(sockets, &self.options, &self.arguments(), mode)
    }

    /// Takes a snapshot on the storage server. False if that has none.
    pub(crate) fn snapshot(&self, name: &str) -> io::Result<bool> {
        if self.is_rbd {
            let own = self.arguments();
            let arguments = ["snapshot", "-c", name, "--image-opts"].into_iter();
            let arguments = Vec::from_iter(arguments.chain(own.iter().map(String::as_str)));
            image::run(&arguments, self.options.as_ref(), &[])?;
        }
        Ok(self.is_rbd)
    }

    fn arguments(&self) -> Vec<String> {
        self.secret.iter().flat_map(Secret::arguments).collect()
    }
}

fn unsupported(what: &str) -> Failure {
    Failure::Refused(format!("Lifeboat cannot copy {what}"))
}

/// The options of QEMU's protocol driver. See `BlockdevOptions` in QEMU's QMP reference.
fn options<'a>(
    source: Node<'a, 'a>,
    path: Option<&Path>,
) -> Result<Vec<(String, String)>, Failure> {
    if let Some(part) = ["slices", "dataStore"].into_iter().find(|it| source.first(it).is_some()) {
        return Err(unsupported(&format!("a disk with <{part}>")));
    }
    let mut all = Vec::new();
    let mut set = |key: &str, value: Option<&str>| {
        all.extend(value.map(|it| (key.to_owned(), it.to_owned())))
    };
    if let Some(path) = path {
        set("driver", Some(image::protocol(path)));
        set("filename", path.to_str());
        return Ok(all);
    }
    let (protocol, name) =
        (source.attribute("protocol").unwrap_or("such storage"), source.attribute("name"));
    let (user, hosts) = (source.attribute_at("auth", "username"), source.all("host"));
    let host = |key| hosts.first().and_then(|it| it.attribute(key));
    set("driver", Some(protocol));
    match protocol {
        "rbd" => {
            let parts = Vec::from_iter(name.unwrap_or_default().split('/'));
            set("pool", parts.first().copied());
            set("namespace", parts.get(1).copied().filter(|_| parts.len() > 2));
            set("image", parts.last().copied());
            set("snapshot", source.attribute_at("snapshot", "name"));
            set("conf", source.attribute_at("config", "file"));
            for (index, host) in hosts.iter().enumerate() {
                set(&format!("server.{index}.host"), host.attribute("name"));
                set(&format!("server.{index}.port"), host.attribute("port").or(Some("0")));
            }
            set("user", user);
            set("key-secret", user.map(|_| secret::ID));
            set("auth-client-required.0", user.map(|_| "cephx"));
            set("auth-client-required.1", user.map(|_| "none"));
        }
        "iscsi" => {
            let name = name.unwrap_or_default();
            let (target, lun) = name.split_once('/').unwrap_or((name, "0"));
            let server = host("name").unwrap_or_default();
            let server = if server.contains(':') { format!("[{server}]") } else { server.into() };
            set("transport", Some("tcp"));
            set("portal", Some(&format!("{server}:{}", host("port").unwrap_or("3260"))));
            set("target", Some(target));
            set("lun", Some(lun));
            set("initiator-name", source.attribute_at("initiator/iqn", "name"));
            set("user", user);
            set("password-secret", user.map(|_| secret::ID));
        }
        "nbd" if source.attribute("tls") != Some("yes") => {
            set("server.type", Some(if host("socket").is_some() { "unix" } else { "inet" }));
            set("server.path", host("socket"));
            set("server.host", host("name"));
            set("server.port", host("name").and(host("port").or(Some("10809"))));
            set("export", name);
        }
        other => return Err(unsupported(&format!("a disk on {other}"))),
    }
    Ok(all)
}

/// The ranges of a disk that may have data.
pub(crate) fn data(disk: &mut impl Disk) -> io::Result<Vec<Range<u64>>> {
    let all = 0..disk.size();
    Ok(between(&disk.zeros(all.clone())?, all))
}

/// Makes these ranges of one disk equal to another's, durably.
pub(crate) fn copy(
    from: &mut impl Disk,
    to: &mut impl WritableDisk,
    ranges: &[Range<u64>],
) -> io::Result<()> {
    for range in ranges {
        for offset in range.clone().step_by(CHUNK_BYTES as usize) {
            let length = CHUNK_BYTES.min(range.end - offset) as usize;
            let (mut new, mut old) = (vec![0; length], vec![0; length]);
            from.read(offset, &mut new)?;
            to.read(offset, &mut old)?;
            if new != old {
                to.write(offset, &new)?;
            }
        }
    }
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(source: &str) -> Result<String, Failure> {
        let all = options(xml::parse(source)?.root_element(), None)?.into_iter();
        Ok(Vec::from_iter(all.map(|(key, value)| format!("{key}={value}"))).join(" "))
    }

    #[test]
    fn each_protocol_gets_its_options_and_others_are_refused() {
        assert_eq!(
            of("<source protocol='rbd' name='vms/tenant/db'><host name='m1'/><host name='m2' port='3300'/></source>").unwrap(),
            "driver=rbd pool=vms namespace=tenant image=db server.0.host=m1 server.0.port=0 server.1.host=m2 server.1.port=3300"
        );
        assert_eq!(
            of("<source protocol='iscsi' name='iqn.x:y/2'><host name='fd00::1'/><auth username='u'/></source>").unwrap(),
            "driver=iscsi transport=tcp portal=[fd00::1]:3260 target=iqn.x:y lun=2 user=u password-secret=lifeboat"
        );
        for source in ["<source protocol='gluster'/>", "<source protocol='nbd'><slices/></source>"]
        {
            assert!(of(source).is_err(), "{source}");
        }
    }
}

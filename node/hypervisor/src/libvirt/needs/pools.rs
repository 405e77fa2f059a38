//! The storage pools of this host.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use virt::connect::Connect;

use super::references::{self, Address};
use crate::libvirt::api::{
    failure::Failure,
    xml::{self, Query},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pool {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) active: bool,
    /// Where its volumes appear in the file system.
    pub(crate) directory: Option<PathBuf>,
    /// For a pool on a storage server: its name there, and the servers.
    pub(crate) remote: Option<(String, Vec<(String, u16)>)>,
}

impl Pool {
    pub(crate) fn all(connection: &Connect) -> Result<Vec<Self>, Failure> {
        let pools = match connection.list_all_storage_pools(0) {
            Ok(pools) => pools,
            // The storage driver is optional. Without it, every volume blocks its VM.
            Err(_) if connection.is_alive()? => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let describe = |pool: &virt::storage_pool::StoragePool| {
            let text = pool.xml_desc(0)?;
            let document = xml::parse(&text)?;
            let root = document.root_element();
            let kind = root.attribute("type").unwrap_or_default();
            let source = root
                .first("source")
                .filter(|_| ["rbd", "gluster", "iscsi", "iscsi-direct"].contains(&kind));
            let remote = source.map(|source| {
                let name = [
                    source.text_at("name"),
                    source.attribute_at("device", "path"),
                    source.attribute_at("dir", "path"),
                ];
                (name.into_iter().flatten().collect(), references::servers(source, kind))
            });
            let directory = root.text_at("target/path").map(PathBuf::from);
            Ok(Self {
                name: pool.name()?,
                kind: kind.into(),
                active: pool.is_active()?,
                directory,
                remote,
            })
        };
        pools.iter().map(describe).collect()
    }

    /// The pools, unless no definition names one.
    pub(crate) fn if_named<'a>(
        connection: &Connect,
        mut definitions: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<Self>, Failure> {
        if definitions.any(|xml| xml.contains(" pool=")) {
            Self::all(connection)
        } else {
            Ok(Vec::new())
        }
    }

    pub(crate) fn holds_files(&self) -> bool {
        ["dir", "fs", "netfs", "vstorage"].contains(&self.kind.as_str())
    }

    /// Does not ask libvirt, whose list of volumes is only as new as the last refresh.
    pub(crate) fn address_of(&self, volume: &str) -> Address {
        let name = format!("volume {volume} of pool {}", self.name);
        match (&self.remote, &self.directory) {
            (Some((_, servers)), _) => Address::Network { name, servers: servers.clone() },
            (None, Some(directory)) if self.kind != "scsi" => Address::Path(directory.join(volume)),
            _ => Address::Opaque(name),
        }
    }
}

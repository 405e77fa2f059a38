//! How to reach libvirt on this host, and what to assume of it.

use std::path::PathBuf;

/// Where the disks of this host's VMs are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Storage {
    /// On storage that both sites see: disks never travel.
    #[default]
    Shared,
    /// Wherever each file turns out to be: those that are not shared are copied.
    Local,
}

/// How to reach libvirt on this host, and what to assume of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LibvirtConfig {
    /// Connection URI; `qemu:///system` unless said.
    pub uri: String,
    /// The socket on which libvirtd (or virtqemud) serves arrivals; `/run/libvirt/libvirt-sock`
    /// unless said.
    pub socket: PathBuf,
    /// Where libvirt keeps the process numbers of running VMs; `/run/libvirt/qemu` unless said.
    pub run_directory: PathBuf,
    /// Where disks are; shared unless said.
    pub storage: Storage,
    /// Where the definitions of shut-off VMs are saved before their disks leave; `/var/lib/lifeboat/definitions`
    /// unless said. The records of transfers are kept in directories beside it.
    pub definitions: PathBuf,
}

impl Default for LibvirtConfig {
    fn default() -> Self {
        Self {
            uri: "qemu:///system".into(),
            socket: "/run/libvirt/libvirt-sock".into(),
            run_directory: "/run/libvirt/qemu".into(),
            storage: Storage::Shared,
            definitions: "/var/lib/lifeboat/definitions".into(),
        }
    }
}

impl LibvirtConfig {
    /// The defaults at this URI, and the socket that it names, if it names one.
    pub fn at(uri: &str) -> Self {
        let query = uri.split_once('?').map_or("", |(_, query)| query);
        let named = query.split('&').find_map(|pair| pair.strip_prefix("socket="));
        let defaults = Self::default();
        Self {
            uri: uri.to_owned(),
            socket: named.map_or(defaults.socket, PathBuf::from),
            ..defaults
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_name_the_socket() {
        for (uri, socket) in [
            ("qemu:///system", "/run/libvirt/libvirt-sock"),
            ("qemu:///system?mode=direct", "/run/libvirt/libvirt-sock"),
            ("qemu:///system?socket=/run/libvirt/virtqemud-sock", "/run/libvirt/virtqemud-sock"),
        ] {
            let config = LibvirtConfig::at(uri);
            assert_eq!((config.uri.as_str(), config.socket), (uri, PathBuf::from(socket)));
        }
    }
}

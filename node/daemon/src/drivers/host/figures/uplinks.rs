//! Finds the physical ports and bonds that carry traffic to given peers. Sends no packet.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sysinfo::Networks;

/// Routes seldom change, and a lookup opens a socket for each peer.
const REFRESH_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Uplinks {
    sysfs: PathBuf,
    peers: Vec<SocketAddr>,
    names: BTreeSet<String>,
    refreshed_at: Option<Instant>,
}

impl Uplinks {
    pub(super) fn new(sysfs: PathBuf, peers: Vec<SocketAddr>) -> Self {
        Self { sysfs, peers, ..Self::default() }
    }

    /// The uplinks' names. Empty if the peers have no route, or only one through a tunnel.
    pub(super) fn current(&mut self, now: Instant, networks: &Networks) -> &BTreeSet<String> {
        if self.refreshed_at.is_none_or(|at| now - at >= REFRESH_EVERY) {
            self.refreshed_at = Some(now);
            let sources: BTreeSet<IpAddr> = self.peers.iter().filter_map(source_address).collect();
            self.names = networks
                .iter()
                .filter(|(_, data)| data.ip_networks().iter().any(|ip| sources.contains(&ip.addr)))
                .flat_map(|(name, _)| beneath(&self.sysfs, name))
                .collect();
        }
        &self.names
    }
}

/// The local address of the route to `peer`. Connecting a UDP socket only looks the route up.
fn source_address(peer: &SocketAddr) -> Option<IpAddr> {
    let any = match peer {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Follows bridges and VLANs down to ports and bonds. A bridge's own speed may be that of a guest's
/// tap, while a bond's is the sum of its transmitting members.
fn beneath(sysfs: &Path, name: &str) -> Vec<String> {
    let interface = sysfs.join(name);
    if interface.join("device").exists() || interface.join("bonding").exists() {
        return vec![name.to_owned()];
    }
    let entries = fs::read_dir(interface).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            Some(beneath(sysfs, entry.file_name().to_str()?.strip_prefix("lower_")?))
        })
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The uplinks to a peer on the loopback interface, given these directories in sysfs.
    fn check(sysfs: &[&str], expected: &[&str]) {
        let dir = tempfile::tempdir().unwrap();
        for path in sysfs.iter().chain(&["storage0/device", "eth0/device", "vnet0"]) {
            fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut uplinks = Uplinks::new(dir.path().to_owned(), vec![peer.local_addr().unwrap()]);
        let found = uplinks.current(Instant::now(), &Networks::new_with_refreshed_list());
        assert_eq!(found.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_port_off_the_route_does_not_count() {
        check(&["lo/device"], &["lo"]);
    }

    #[test]
    fn a_bridge_leads_to_its_port_and_not_to_its_taps() {
        check(&["lo/lower_eth0", "lo/lower_vnet0"], &["eth0"]);
    }

    #[test]
    fn a_bond_below_a_vlan_counts_instead_of_its_members() {
        check(
            &["lo/lower_vlan7", "vlan7/lower_bond0", "bond0/bonding", "bond0/lower_eth0"],
            &["bond0"],
        );
    }

    #[test]
    fn a_tunnel_has_no_uplink() {
        check(&["lo"], &[]);
    }
}

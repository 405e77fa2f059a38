//! A guest as its clients see it: its networks, its addresses, and whether its service answers.

use std::{collections::BTreeSet, fmt, net::IpAddr, num::NonZeroU16, str::FromStr, time::Duration};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{HypervisorError, VmId};

/// The policy attributes of a [`Service`], as JSON keys.
pub(crate) const KEYS: [&str; 4] = ["ready", "ready_timeout_ms", "after", "addresses"];
const DEFAULT_TIMEOUT_MS: u64 = 180_000;
const LONGEST_TIMEOUT_MS: u64 = 1_800_000;

/// The part of a policy that describes the guest's service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Service {
    /// Without one, a guest is ready once it runs.
    pub ready: Option<Check>,
    /// See [`Self::timeout`].
    pub ready_timeout_ms: Option<u64>,
    /// The VMs that must be ready before it boots.
    pub after: BTreeSet<VmId>,
    /// The addresses that an operator has declared, each with the MAC of its interface unless that is the first.
    pub addresses: Vec<(Address, Option<String>)>,
}

/// How to tell that a guest's service answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Check {
    /// Its guest agent does.
    Agent,
    /// One of its addresses accepts a connection on this port.
    Tcp(NonZeroU16),
}

/// A guest's address, with the length of its subnet's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Address(pub(crate) IpNet);

#[cfg(feature = "libvirt")]
impl Address {
    /// For an address whose prefix is not known. A test recovery needs a subnet with room for its own address.
    pub(crate) fn in_usual_subnet(address: IpAddr) -> Self {
        Self(IpNet::new_assert(address, if address.is_ipv4() { 24 } else { 64 }))
    }
}

/// What a guest's interface is connected to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attachment {
    /// Of a libvirt network, a bridge, or the host interface of a macvtap device.
    pub name: String,
    /// Whether it is a libvirt network.
    pub is_network: bool,
    /// The port group in that network.
    pub port_group: Option<String>,
    /// The interface's own VLAN tag.
    pub vlan: Option<u16>,
    /// The MTU that the guest is told.
    pub mtu: Option<usize>,
}

/// A guest's network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Interface {
    /// In lower case.
    pub mac: String,
    /// The host's bridge or interface that it is on, if any.
    pub bridge: Option<String>,
    /// By the policy.
    pub declared: BTreeSet<Address>,
    /// By the guest agent or a DHCP lease. The guest chooses these.
    pub reported: BTreeSet<Address>,
}

/// A driver that can look at its guests' networks.
#[async_trait::async_trait]
pub trait Guests: Send + Sync {
    /// The name and interfaces of an active guest. An agent's earlier answer stands if it takes longer than `patience`.
    async fn interfaces(
        &self,
        vm: VmId,
        patience: Duration,
    ) -> Result<(String, Vec<Interface>), HypervisorError>;

    /// Tries a check once, for a few seconds at most.
    ///
    /// # Errors
    /// Why it did not pass.
    async fn check(&self, vm: VmId, check: Check) -> Result<(), String>;

    /// The host interface and the VLAN tag that an attachment stands for here.
    async fn resolve(
        &self,
        attachment: Attachment,
    ) -> Result<(String, Option<u16>), HypervisorError>;
}

impl Service {
    /// How long after its boot the guest may take to pass its check.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(
            self.ready_timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS).min(LONGEST_TIMEOUT_MS),
        )
    }

    /// `attribute` gives a value by its JSON key. Also returns what is invalid, and so is ignored.
    pub(crate) fn read(attribute: impl Fn(&str) -> Option<String>) -> (Self, Vec<String>) {
        let mut service = Self::default();
        let problems =
            KEYS.into_iter().filter_map(|key| service.set(key, &attribute(key)?).err()).collect();
        (service, problems)
    }

    /// Takes the value of one of the [`KEYS`].
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let wrong = |expected: &str| {
            format!("{value:?} is not valid for {}; expected {expected}", key.replace('_', "-"))
        };
        let words = value.split([',', ' ']).filter(|word| !word.is_empty());
        match key {
            "ready" => {
                let port = value.strip_prefix("tcp:").and_then(|port| port.parse().ok());
                let check = port.map(Check::Tcp).or((value == "agent").then_some(Check::Agent));
                self.ready = Some(check.ok_or_else(|| wrong("agent or tcp:PORT"))?);
            }
            "ready_timeout_ms" => {
                let time = value.parse().ok().filter(|ms| (1000..=LONGEST_TIMEOUT_MS).contains(ms));
                self.ready_timeout_ms = Some(time.ok_or_else(|| wrong("1 s to 30 minutes"))?);
            }
            "after" => {
                self.after = words
                    .map(str::parse)
                    .collect::<Result<_, _>>()
                    .map_err(|_| wrong("the UUIDs of VMs"))?
            }
            _ => {
                let all = words.map(declared).collect::<Option<_>>();
                self.addresses = all.ok_or_else(|| {
                    wrong("unicast addresses such as 192.0.2.7/24 or 2001:db8::7@52:54:00:12:34:56")
                })?;
            }
        }
        Ok(())
    }
}

fn declared(word: &str) -> Option<(Address, Option<String>)> {
    let (address, mac) =
        word.split_once('@').map_or((word, None), |(address, mac)| (address, Some(mac)));
    let is_byte = |part: &str| part.len() == 2 && part.chars().all(|it| it.is_ascii_hexdigit());
    let is_valid = mac.is_none_or(|it| it.split(':').count() == 6 && it.split(':').all(is_byte));
    is_valid.then_some((address.parse().ok()?, mac.map(str::to_lowercase)))
}

impl Address {
    /// Without the prefix.
    pub fn ip(self) -> IpAddr {
        self.0.addr()
    }
}

impl FromStr for Address {
    type Err = &'static str;

    /// The prefix is /24 or /64 unless it is given.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bare = text
            .parse()
            .ok()
            .and_then(|ip: IpAddr| IpNet::new(ip, if ip.is_ipv4() { 24 } else { 64 }).ok());
        let net = bare.or(text.parse().ok()).ok_or("it is no IP address")?;
        let is_special = match net.addr() {
            ip if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() => true,
            IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
        };
        if is_special { Err("it is no routable unicast address") } else { Ok(Self(net)) }
    }
}

impl TryFrom<String> for Address {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.0.to_string()
    }
}

impl fmt::Display for Check {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent => write!(out, "agent"),
            Self::Tcp(port) => write!(out, "tcp:{port}"),
        }
    }
}

impl fmt::Display for Attachment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", if self.is_network { "network " } else { "" }, self.name)?;
        self.port_group.iter().try_for_each(|group| write!(out, " ({group})"))?;
        self.vlan.iter().try_for_each(|tag| write!(out, " (VLAN {tag})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_value_changes_nothing() {
        let mut service = Service::default();
        service.set("addresses", "192.0.2.7, 2001:db8::7/80@52:54:00:AB:00:01").unwrap();
        let expect =
            serde_json::json!([["192.0.2.7/24", null], ["2001:db8::7/80", "52:54:00:ab:00:01"]]);
        assert_eq!(serde_json::json!(service.addresses), expect);
        let before = service.clone();
        for (key, values) in KEYS.into_iter().zip([
            "tcp tcp:0 tcp:65536 ping",
            "999 1800001 5s",
            "db",
            "127.0.0.1 169.254.1.1 ::ffff:127.0.0.1 fe80::1 192.0.2.7/33 192.0.2.7@eth0",
        ]) {
            values
                .split(' ')
                .for_each(|value| assert!(service.set(key, value).is_err(), "{value}"));
        }
        assert_eq!(service, before);
    }
}

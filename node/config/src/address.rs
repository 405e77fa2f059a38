//! The address of a host: an IP address or a DNS name, with a port.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::DEFAULT_PORT;

/// The limits of RFC 1035.
const LONGEST_NAME: usize = 253;
const LONGEST_LABEL: usize = 63;

/// The last addresses of each `name:port`.
pub type Resolved = BTreeMap<String, Vec<SocketAddr>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Address {
    Ip(SocketAddr),
    /// `name:port`, in lower case.
    Name(String),
}

impl Address {
    /// Parses an address whose port may be left out.
    pub fn with_default_port(text: &str) -> Result<Self, String> {
        refuse_ambiguous(text)?;
        let completed = match text.parse::<std::net::IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, DEFAULT_PORT).to_string(),
            Err(_) if text.ends_with(']') || !text.contains(':') => {
                format!("{text}:{DEFAULT_PORT}")
            }
            Err(_) => text.to_owned(),
        };
        completed.parse()
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Ip(_) => None,
            Self::Name(name) => Some(name),
        }
    }

    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name(name) => split(name).map_or(DEFAULT_PORT, |(_, port)| port),
        }
    }

    /// Where to connect. Asks no resolver.
    pub(crate) fn known<'a>(&'a self, resolved: &'a Resolved) -> &'a [SocketAddr] {
        match self {
            Self::Ip(address) => std::slice::from_ref(address),
            Self::Name(name) => resolved.get(name).map_or(&[], Vec::as_slice),
        }
    }
}

/// Refuses an IPv6 address without brackets whose last group is most likely meant as a port: it follows the loopback
/// address, or is one of the ports that Lifeboat's examples use.
pub fn refuse_ambiguous(text: &str) -> Result<(), String> {
    let meant = || {
        let (ip, port) = text.rsplit_once(':')?;
        let (ip, port) = (ip.parse::<Ipv6Addr>().ok()?, port.parse::<u16>().ok()?);
        let is_port = port / 10 == DEFAULT_PORT / 10 || ip.is_loopback() && port >= 1024;
        is_port.then(|| SocketAddr::from((ip, port)))
    };
    meant().map_or(Ok(()), |meant| {
        Err(format!(
            "its end may be a port or a part of the address; use brackets, as in {meant} or [{text}]"
        ))
    })
}

/// Splits `name:port`. A last label that starts with a digit is a mistyped IP address.
fn split(text: &str) -> Option<(&str, u16)> {
    let (name, port) = text.rsplit_once(':')?;
    let is_label = |label: &str| {
        (1..=LONGEST_LABEL).contains(&label.len())
            && !label.starts_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };
    let mut labels = name.strip_suffix('.').unwrap_or(name).split('.');
    let is_name = name.len() <= LONGEST_NAME
        && labels.clone().all(is_label)
        && !labels.next_back()?.starts_with(|c: char| c.is_ascii_digit());
    Some((name, port.parse().ok()?)).filter(|_| is_name)
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let address = match (text.parse::<SocketAddr>(), split(text)) {
            (Ok(address), _) if address.ip().is_unspecified() || address.ip().is_multicast() => {
                let ip = address.ip();
                return Err(format!("{ip} is not a host address; use one such as 10.0.0.1"));
            }
            (Ok(address), _) => Self::Ip(address),
            (_, Some((name, port))) => Self::Name(format!("{}:{port}", name.to_ascii_lowercase())),
            _ => {
                return Err(format!(
                    "it must be an IP address or a DNS name with a port, such as \
                     10.0.0.1:{DEFAULT_PORT}, [fd00::1]:{DEFAULT_PORT} or \
                     a1.example.com:{DEFAULT_PORT}"
                ));
            }
        };
        match address.port() {
            0 => Err("the port must not be 0".to_owned()),
            _ => Ok(address),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(out),
            Self::Name(name) => name.fmt(out),
        }
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_are_accepted() {
        for (text, expect) in [
            ("A1.Example.com", "a1.example.com:7420"),
            ("a1.example.com.:9", "a1.example.com.:9"),
            ("localhost:9", "localhost:9"),
            ("10.0.0.1", "10.0.0.1:7420"),
            ("fd00::1", "[fd00::1]:7420"),
            ("[fd00::1]", "[fd00::1]:7420"),
        ] {
            assert_eq!(Address::with_default_port(text).unwrap().to_string(), expect);
        }
    }

    #[test]
    fn mistakes_are_not_taken_for_names() {
        for text in ["10.0.0.256:1", "10.0.1:1", "a..b:1", "a b:1", "http://a:1", "a:0", "a:70000"]
        {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}

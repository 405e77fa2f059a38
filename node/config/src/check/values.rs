//! Parsers of single values. An error says what is accepted; the caller adds the key and the line.

use std::net::SocketAddr;
use std::path::PathBuf;

use libp2p::PeerId;

use crate::units::{PerMille, Rate};
use crate::{DEFAULT_PORT, NodeConfig};

/// Names go into file names, domain metadata and messages of bounded size.
const MAX_NAME_CHARS: usize = 63;
/// Longest path that a UNIX socket can have, in bytes.
const LONGEST_SOCKET: usize = 107;
/// Longest `run_dir`, in bytes: the longest socket in it is `/moves/`, a VM's UUID, `-drv` or `.out`,
/// and a `~` while it is made.
pub const LONGEST_RUN_DIR: usize = LONGEST_SOCKET - 7 - 36 - 4 - 1;
const MAX_RESERVE: PerMille = PerMille::new(500).expect("50 % is a share");

pub(super) fn parse_reserve(text: &str) -> Result<PerMille, String> {
    let reserve = text.parse::<PerMille>().map_err(|error| error.to_string())?;
    match reserve <= MAX_RESERVE {
        true => Ok(reserve),
        false => Err(format!("at most {MAX_RESERVE} of a link may be kept free")),
    }
}

pub(super) fn parse_rate(text: &str) -> Result<Rate, String> {
    match text.parse::<Rate>() {
        Ok(rate) if rate.bytes_per_sec() == 0 => Err("it must be greater than zero".to_owned()),
        Ok(rate) => Ok(rate),
        Err(error) => Err(error.to_string()),
    }
}

/// The names that hosts, sites and groups may have.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let sound = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    if starts_well && text.len() <= MAX_NAME_CHARS && text.chars().all(sound) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "a name has 1 to {MAX_NAME_CHARS} letters, digits, - _ or . and starts with a letter or digit"
    ))
}

pub(crate) fn parse_site(nodes: &[NodeConfig], text: &str) -> Result<String, String> {
    let mut sites: Vec<&str> = nodes.iter().map(|node| node.site.as_str()).collect();
    sites.sort_unstable();
    sites.dedup();
    match sites.contains(&text) {
        true => Ok(text.to_owned()),
        false => Err(format!("no host is in a site of that name; there are {}", sites.join(", "))),
    }
}

pub(crate) fn parse_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    match path.is_absolute() {
        true => Ok(path),
        false => Err("it must be an absolute path".to_owned()),
    }
}

pub(super) fn parse_run_dir(text: &str) -> Result<PathBuf, String> {
    let path = parse_path(text)?;
    match text.len() <= LONGEST_RUN_DIR {
        true => Ok(path),
        false => Err(format!(
            "it has {} bytes and may have {LONGEST_RUN_DIR} bytes, because it holds \
             sockets, whose paths are limited; choose a shorter one",
            text.len()
        )),
    }
}

pub(super) fn parse_socket(text: &str) -> Result<PathBuf, String> {
    let path = parse_path(text)?;
    match text.len() <= LONGEST_SOCKET {
        true => Ok(path),
        false => Err(format!(
            "it has {} bytes and a socket's path may have {LONGEST_SOCKET}; choose a shorter one",
            text.len()
        )),
    }
}

pub(super) fn parse_peer(text: &str) -> Result<PeerId, String> {
    text.parse().map_err(|_| {
        "it is not a peer id; `lifeboat init` on that host prints it (it starts with 12D3KooW)"
            .to_owned()
    })
}

pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() == 0 => Err("the port must not be 0".to_owned()),
        Ok(address) => Ok(address),
        Err(_) => Err(format!(
            "it must be an IP address with a port, such as 10.0.0.1:{DEFAULT_PORT} or \
             [fd00::1]:{DEFAULT_PORT}; only the address of a [[node]] may be a DNS name"
        )),
    }
}

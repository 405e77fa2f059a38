//! `lifeboat arbiter`: sets up and runs the third place's part in failover.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::Subcommand;
use lifeboat_protocol::shell;
use tokio::time::timeout;

use crate::{
    api::compat,
    arbiter,
    args::values::address,
    drivers::membership::{Endpoint, LIFETIME, Reply, Request},
    failure::Failure,
    identity::NodeIdentity,
    legible, lifeline,
    logging::{self, LogLevel, LogTarget},
    membership::join::{reach, read_token},
    output::print,
};

const DIRECTORY: &str = "/var/lib/lifeboat-arbiter";

pub(crate) const HELP: &str = "\
Examples:
  lifeboat arbiter join lb1-... --address 192.0.2.7
  systemctl enable --now lifeboat-arbiter

The arbiter runs on a machine that fails with neither site. It renews the hosts' leases, and tells the safe site when \
a lease has ended. It is no member, needs no libvirt daemon, and sees no guest data. A new arbiter replaces the old one.

Exit status:
  0  the cluster has this arbiter, and its files are written
  1  refused, the inviter is unreachable, or a file or the port cannot be used
  2  invalid arguments or a mistyped token";

#[derive(Debug, Subcommand)]
pub(crate) enum ArbiterCommand {
    /// Make this machine the cluster's arbiter, with a token from `lifeboat invite`.
    Join {
        /// The token, or - to read it from standard input.
        token: String,
        /// The address that all hosts connect to [default: this machine's on the route to the inviter, port 7420].
        #[arg(long, value_name = "IP:PORT", value_parser = address)]
        address: Option<SocketAddr>,
        /// Listen address [default: all addresses at the port of --address; --address itself if that is loopback].
        #[arg(long, value_name = "IP:PORT", value_parser = address)]
        listen: Option<SocketAddr>,
        /// The directory of its key and state.
        #[arg(long, default_value = DIRECTORY)]
        dir: PathBuf,
    },
    /// Run the arbiter.
    Run {
        /// The directory of its key and state.
        #[arg(long, default_value = DIRECTORY)]
        dir: PathBuf,
    },
}

impl ArbiterCommand {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Join { token, address, listen, dir } => join(&token, address, listen, &dir).await,
            Self::Run { dir } => {
                lifeline::hang_on();
                let _log = logging::init(LogLevel::default(), LogTarget::Terminal)?;
                Ok(arbiter::run(&dir).await?)
            }
        }
    }
}

/// A join whose answer was lost is repeated with the same key.
fn identity(directory: &Path) -> anyhow::Result<NodeIdentity> {
    let file = arbiter::key_file(directory);
    lifeboat_store::create_directory(directory, 0o700)
        .with_context(|| format!("cannot make {}", directory.display()))?;
    if !file.exists() {
        NodeIdentity::generate().store(&file)?;
    }
    Ok(NodeIdentity::load(&file)?)
}

fn all_addresses(of: SocketAddr) -> SocketAddr {
    let ip: IpAddr =
        if of.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    if of.ip().is_loopback() { of } else { (ip, of.port()).into() }
}

async fn join(
    token: &str,
    address: Option<SocketAddr>,
    listen: Option<SocketAddr>,
    directory: &Path,
) -> Result<(), Failure> {
    let token = read_token(token)?;
    let endpoint = Endpoint::new(identity(directory)?.keypair().clone())?;
    let (mut connection, route) = reach(&endpoint, &token).await.map_err(Failure::NotDone)?;
    let address = address.unwrap_or((route.ip(), crate::config::DEFAULT_PORT).into());
    let request = Request::JoinAsArbiter { secret: token.secret, address };
    let roster = match timeout(LIFETIME, connection.call(&request)).await {
        Ok(Ok(Reply::Roster(roster))) => roster,
        Ok(Ok(Reply::Refused(why))) => {
            let why =
                compat::problem(&why).reworded(|why| format!("the inviter {}", legible::text(why)));
            return Err(Failure::NotDone(why));
        }
        _ => {
            return Err(Failure::other(
                "the inviter did not answer, or has a release before 0.3.0; check that, and repeat the same command",
            ));
        }
    };
    arbiter::set_up(directory, listen.unwrap_or(all_addresses(address)), roster).map_err(
        |error| {
            Failure::other(format!(
                "the cluster has this arbiter, but {error}; fix that, and repeat the same command"
            ))
        },
    )?;
    let start = match directory == Path::new(DIRECTORY) {
        true => "systemctl enable --now lifeboat-arbiter".to_owned(),
        false => {
            format!("lifeboat arbiter run --dir {}", shell::word(&directory.to_string_lossy()))
        }
    };
    print(&format!("This machine is the cluster's arbiter, at {address}.\n\nStart it: {start}"))
}

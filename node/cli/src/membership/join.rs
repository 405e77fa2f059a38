//! `lifeboat join`: the whole set-up of a new member.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use crate::args::{HypervisorName, InitArgs};
use crate::config::address::Address;
use crate::config::join::Applicant;
use crate::config::members::{Key, Member, Token};
use crate::config::{DEFAULT_PORT, InitError};
use crate::drivers::membership::{Connection, Endpoint, LIFETIME, Reply, Request, connect, names};
use crate::failure::Failure;
use crate::init;
use crate::legible;
use crate::output::{print, print_json};
use crate::{api::compat, problem, problem::Problem};

/// A daemon that has just started issues tokens before its carrier has opened the port.
const PORT_OPENS_WITHIN: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(250);

pub(super) const HELP: &str = "\
Examples:
  lifeboat join lb1-... --site b
  lifeboat join lb1-... --site b --name b1 --address b1.example.com
  ssh a1 lifeboat invite | lifeboat join - --site b

Writes this host's key, its configuration with the cluster's shared settings, and the member list. \
No other host needs an edit or a restart. Afterwards, run `systemctl enable --now lifeboat`.

Exit status:
  0  this host is a member, and its files are written
  1  refused, the inviter is unreachable, or a file exists or cannot be written
  2  invalid arguments or a mistyped token; nothing was done";

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token that `lifeboat invite` printed, or - to read it from standard input.
    token: String,
    /// The site of this host.
    #[arg(long)]
    site: String,
    /// The name of this host [default: the hostname without its domain].
    #[arg(long)]
    name: Option<String>,
    /// The IP address or DNS name that other hosts connect to [default: this host's address on the route to the
    /// inviter, and the port of --listen or 7420].
    #[arg(long, value_name = "HOST:PORT", value_parser = Address::with_default_port)]
    address: Option<Address>,
    /// Output directory [default: the directory of the configuration, /etc/lifeboat].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Listen address [default: all addresses at the port of --address; --address itself if that is loopback].
    #[arg(long, value_name = "IP:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Directory for persistent state [default: /var/lib/lifeboat].
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Directory for sockets [default: /run/lifeboat].
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    /// The hypervisor driver.
    #[arg(long, value_enum, default_value_t = HypervisorName::Libvirt)]
    hypervisor: HypervisorName,
    /// The libvirt connection URI [default: qemu:///system].
    #[arg(long, value_name = "URI")]
    libvirt_uri: Option<String>,
    /// The socket of the embedded hypervisor [default: hypervisor.sock in --run-dir].
    #[arg(long, value_name = "PATH")]
    hypervisor_socket: Option<PathBuf>,
    /// Enforce the allow-list for incoming VMs, even if the inviter does not.
    #[arg(long)]
    confine: bool,
    /// Print JSON: the name, site, address, peer id and both paths.
    #[arg(long)]
    pub(super) json: bool,
}

impl JoinArgs {
    /// This host's address, and the arguments of `init`. `route` is its IP address towards the inviter.
    fn at(&self, name: &str, route: IpAddr) -> (Address, InitArgs) {
        let listen = self.listen.unwrap_or((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into());
        let ip = if listen.ip().is_unspecified() { route } else { listen.ip() };
        let address = self.address.clone().unwrap_or(Address::Ip((ip, listen.port()).into()));
        let init = InitArgs {
            name: name.to_owned(),
            site: self.site.clone(),
            address: match &address {
                Address::Ip(address) => *address,
                Address::Name(_) => (route, address.port()).into(),
            },
            dir: self.dir.clone(),
            listen: self.listen,
            state_dir: self.state_dir.clone(),
            run_dir: self.run_dir.clone(),
            hypervisor: self.hypervisor,
            libvirt_uri: self.libvirt_uri.clone(),
            hypervisor_socket: self.hypervisor_socket.clone(),
            json: self.json,
        };
        (address, init)
    }
}

fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let alone =
        || text.trim_matches(['[', ']']).parse().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    text.parse().or_else(|_| alone()).map_err(|_| {
        "it must be an IP address, with or without a port, such as 0.0.0.0:7420".to_owned()
    })
}

pub(super) async fn run(args: &JoinArgs, config: Option<&Path>) -> Result<(), Failure> {
    let token = read_token(&args.token)?;
    let name = args.name.clone().map_or_else(hostname, Ok)?;
    // The route is not known yet, and any address serves for the checks.
    let (_, draft) = args.at(&name, Ipv4Addr::LOCALHOST.into());
    let applicant =
        Applicant::new(&init::directory(&draft, config)?, &name, &init::options(&draft)?)?;
    let not_joined = |why: Problem| {
        applicant.withdraw();
        Failure::NotDone(why)
    };

    let endpoint = Endpoint::new(applicant.identity.keypair().clone())?;
    let (mut connection, route) = reach(&endpoint, &token).await.map_err(not_joined)?;
    let (address, draft) = args.at(&name, route.ip());
    let peer = Key(applicant.identity.peer_id());
    let own = Member { name, site: args.site.clone(), peer, addresses: vec![address] };
    let request = Request::Join { secret: token.secret, member: own.clone(), knows_permits: true };
    let replied = timeout(LIFETIME, connection.call(&request)).await;
    let mut welcome = match replied {
        Ok(Ok(Reply::Welcome(welcome))) => welcome,
        Ok(Ok(Reply::Refused(why))) => {
            return Err(not_joined(
                compat::problem(&why).reworded(|why| format!("the inviter {}", legible::text(why))),
            ));
        }
        _ => {
            return Err(Failure::other(
                "the inviter did not answer, and may have added this host; repeat the same command",
            ));
        }
    };
    welcome.trust.confine |= args.confine;
    let members = applicant.settle(&own, &init::options(&draft)?, &welcome).map_err(unsettled)?;
    report(&own, &applicant, members, args.json)
}

/// Connects to the inviter. Also returns the local address.
pub(crate) async fn reach(
    endpoint: &Endpoint,
    token: &Token,
) -> Result<(Connection<impl AsyncRead + AsyncWrite + Send + Unpin + use<>>, SocketAddr), Problem> {
    let addresses = resolve(&token.addresses).await?;
    let deadline = Instant::now() + PORT_OPENS_WITHIN;
    let connected = loop {
        match connect(endpoint, token.inviter, &addresses).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY).await,
            connected => break connected,
        }
    };
    connected.map_err(|why| {
        problem!(
            PortUnreachable,
            "cannot reach the inviter ({why}), so the token was not sent; check that its daemon \
             runs, that its port is open, and that the token comes from that host"
        )
    })
}

pub(crate) fn read_token(given: &str) -> Result<Token, Failure> {
    let mut text = given.to_owned();
    if given == "-" {
        text = io::read_to_string(io::Read::take(io::stdin(), 1 << 16))
            .map_err(|error| Failure::Usage(format!("cannot read the token: {error}")))?;
    }
    text.parse().map_err(|why| Failure::Wrong(problem!(TokenRefused, "{why}")))
}

fn hostname() -> Result<String, Failure> {
    let full = sysinfo::System::host_name().unwrap_or_default();
    match full.split('.').next() {
        None | Some("" | "localhost") => {
            Err(Failure::Usage("this host has no hostname of its own; give --name".to_owned()))
        }
        Some(name) => Ok(name.to_owned()),
    }
}

/// The inviter's IP addresses. A name that does not resolve matters only if there are no others.
async fn resolve(addresses: &[Address]) -> Result<Vec<SocketAddr>, Problem> {
    let (mut found, mut failure) = (Vec::new(), None);
    for address in addresses {
        match address.clone() {
            Address::Ip(address) => found.push(address),
            Address::Name(name) => {
                let answer = spawn_blocking(move || names::lookup(&name)).await;
                match answer.unwrap_or_else(|error| Err(error.to_string())) {
                    Ok(more) => found.extend(more),
                    Err(why) => {
                        failure = Some(problem!(
                            NameUnresolved,
                            "cannot resolve the inviter's address {address} ({why}); repair DNS"
                        ));
                    }
                }
            }
        }
    }
    failure.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

fn unsettled(error: InitError) -> Failure {
    Failure::other(format!(
        "the cluster has added this host, but its files are not written: {error}\n\
         Fix that and repeat the same command, or run `lifeboat remove` on a member"
    ))
}

fn report(own: &Member, made: &Applicant, members: usize, json: bool) -> Result<(), Failure> {
    let (Member { name, site, peer, addresses }, file) = (own, made.config_file.display());
    let address = &addresses[0];
    if json {
        return print_json(&json!({
            "name": name, "site": site, "address": address, "peer": peer, "members": members,
            "config_file": made.config_file.to_string_lossy(),
            "key_file": made.key_file.to_string_lossy(),
        }));
    }
    let start = crate::init::start_command(&made.config_file);
    print(&format!(
        "{name} has joined site {site} at {address}. The cluster has {members} hosts.\n\
         wrote {file}\nwrote {}, the secret key of {name}: never copy it\n\n\
         Start the daemon: {start}",
        made.key_file.display()
    ))
}

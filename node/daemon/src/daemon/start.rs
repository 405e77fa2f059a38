//! Bringing the daemon up.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use anyhow::Context;
use lifeboat_carrier::attainable_window_bytes;
use lifeboat_protocol::{
    Config as Timers, Directory, Node, NodeId, directory::LinkSpec, units::BytesPerSec,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};
use tracing::{info, warn};

use super::{
    Daemon, Sources, agreement,
    checks::Checks,
    commands::Commands,
    events::EventLog,
    housekeeping::Housekeeping,
    membership::{Membership, Peers},
    records,
    services::Services,
    standby::{Opened, Standby},
    watchdog::Watchdog,
};
use crate::{
    config::{Config, Source},
    control::{ControlError, ControlServer, read_only_socket},
    drivers::{
        background::Background,
        carrier::Carrier,
        clock, decider,
        hypervisor::{self, HypervisorDriver},
        journal::{JournalState, JournalWriter, open_in_time},
        transport::{self, Limits},
        writable,
    },
    identity::NodeIdentity,
    panics::CrashMark,
};

/// The group of `lifeboat-web.service`, which the packages create. It is the default of `read_group`.
const WEB_GROUP: &str = "lifeboat-web";

/// Runs the daemon until it is told to stop.
///
/// # Errors
/// Whatever keeps it from starting: key, journal, sockets, libvirt support. Each says what to do.
/// Also if one of its permanent tasks ends or panics. The caller should then exit, and be restarted.
pub async fn run(config: Config) -> anyhow::Result<()> {
    // First of all, because SIGHUP kills a process that does not handle it.
    let hangups = signal(SignalKind::hangup())?;
    let config = Arc::new(config);
    let identity = NodeIdentity::load(&config.key_file)?;
    config.verify_identity(identity.peer_id())?;
    make_private(&config.state_dir)?;
    make_private(&config.run_dir)?;
    make_private(&config.moves_dir())?;
    let (control, requests) =
        ControlServer::bind(&config.control_socket(), config.control_group.as_deref())?;
    let access = Source::of(&config)?.0.access;
    let bind =
        |group: &str| ControlServer::bind(&read_only_socket(&config.control_socket()), Some(group));
    let read_only = match &access.read_group {
        Some(group) => Some(bind(group)?),
        // Nobody has asked for this one, so the daemon can do without it.
        None => match bind(WEB_GROUP) {
            Err(ControlError::NoSuchGroup(_)) => None,
            bound => {
                bound.inspect_err(|why| warn!("lifeboat-web.service cannot connect: {why}")).ok()
            }
        },
    };
    let (_read_only, queries) = read_only.unzip();
    let (commands, oversight) = Commands::new(access.trust);
    let (journal, incarnation, records) = open_in_time(config.journal_file()).await?;
    // The reserve must be known before the stores are first written. The scan below reports any problem.
    let (own, journal_file) = (Arc::clone(&config), config.journal_file());
    tokio::task::spawn_blocking(move || {
        writable::check(&own);
        lifeboat_store::reserve::allow_growth(&journal_file);
    })
    .await?;
    let peers = Peers::new(&config);
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let network = lifeboat_carrier::PriorityThread::start("transport")
        .context("cannot start the network thread")?;
    let (keypair, name, listed) =
        (identity.keypair().clone(), config.name.clone(), peers.for_transport());
    let start =
        async move { transport::start(&keypair, &name, listed, loopback, Limits::default()).await };
    let (transport, transport_events, bound) = network.spawn(start).await??;

    let hypervisor = hypervisor::connect(&config)?;
    let mut background = Background::default();
    let unreadable = records::watch(Arc::clone(&config), Arc::clone(&hypervisor), &mut background);
    let me = NodeId::of(&config.name);
    let directory = directory(&config).map_err(anyhow::Error::msg)?;
    let mut node =
        Node::new(clock::now(), me, incarnation, timers(&config), directory.clone(), &records)
            .map_err(anyhow::Error::msg)
            .with_context(|| config.journal_file().display().to_string())?;

    let (inputs_sender, inputs) = mpsc::unbounded_channel();
    let (carrier, carrier_news) = Carrier::start(Arc::clone(&config), bound, &mut background);
    let (decider, mut calls) = decider::connect();
    let opened =
        Opened::new(&config, &hypervisor, carrier.link(), (&decider, &mut calls), &mut node)?;
    let components = opened.as_ref().map(|it| it.components.clone());
    let failover = components.as_ref().map(|it| Arc::clone(it.recovery.failover()));
    let (membership, membership_news) =
        Membership::start(&config, identity, hangups, failover, &mut background)?;
    let services = Services::start(&config, Some(Arc::clone(&hypervisor)), &mut background)?;
    let mut checks = Checks::new(
        Arc::clone(&config),
        Arc::clone(&hypervisor),
        transport.clone(),
        carrier.link(),
        (components.clone(), decider.clone()),
        (vec![unreadable.clone(), services.findings()], oversight),
        &mut node,
    );
    let boots = components.map(|it| (Arc::clone(it.recovery.boots()), checks.client()));
    let mut standby = Standby::start(opened, checks.client(), &mut background);
    calls.change_facts(&mut node, |facts| facts.is_removed = membership.is_removed());
    standby.configure(&mut node, &mut calls, &config);
    agreement::apply(&mut node, &mut checks, &config, directory);
    let housekeeping = Housekeeping::new(decider.news());
    let (hypervisor, hypervisor_events) = HypervisorDriver::start(
        hypervisor,
        &config,
        incarnation,
        carrier.link(),
        boots,
        (decider, inputs_sender),
        &mut background,
    );
    let journal = JournalWriter::start(journal).context("cannot start the journal's thread")?;
    let sources = Sources {
        background,
        reports: super::reports::Reports::new(inputs, hypervisor_events),
        carrier: carrier_news,
        transport: transport_events,
        journal: journal.state(),
        control: requests,
        queries,
        membership: membership_news,
    };
    let daemon = Daemon {
        events: EventLog::new(node.recoveries()),
        membership,
        peers,
        node,
        transport,
        journal,
        journal_state: JournalState::default(),
        hypervisor,
        carrier,
        checks,
        standby,
        calls,
        housekeeping,
        services,
        host_shutdown: None,
        unreadable,
        estimates: Default::default(),
        commands,
        _control: control,
        config: Arc::clone(&config),
    };
    info!(node = config.name, life = incarnation.0, "ready");
    let served = daemon.serve(sources, Watchdog::ready()).await;
    served.inspect_err(|_| CrashMark::of_daemon(&config.run_dir).set())
}

fn make_private(directory: &Path) -> anyhow::Result<()> {
    // The moves' sockets may have to be reached by the hypervisor's own user: searchable by all,
    // listable by the owner and the group.
    lifeboat_store::create_directory(directory, 0o751)
        .with_context(|| format!("cannot make the directory {}", directory.display()))
}

pub(crate) fn timers(config: &Config) -> Timers {
    let defaults = Timers::default();
    let heartbeat = config.timing.heartbeat;
    Timers {
        heartbeat,
        busy_heartbeat: heartbeat / 2,
        suspect_after: config.timing.dead_after / 2,
        dead_after: config.timing.dead_after,
        lease: config.timing.lease,
        ..defaults
    }
}

/// What the protocol needs to know of the cluster file.
pub(crate) fn directory(config: &Config) -> Result<Directory, String> {
    let nodes: Vec<(String, String)> =
        config.nodes.iter().map(|node| (node.name.clone(), node.site.clone())).collect();
    let window = attainable_window_bytes();
    let links: Vec<LinkSpec> = config
        .links
        .iter()
        .map(|link| LinkSpec {
            from: link.from.clone(),
            to: link.to.clone(),
            ceiling: link.ceiling.map(|rate| BytesPerSec(rate.bytes_per_sec())),
            initial: link.initial.map(|rate| BytesPerSec(rate.bytes_per_sec())),
            reserve_permille: link.reserve.get(),
            window,
        })
        .collect();
    Directory::with_default_window(&nodes, &links, window)
}

/// SIGTERM or SIGINT.
pub(super) struct StopSignal {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignal {
    pub(super) fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot handle SIGTERM and SIGINT");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub(super) async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_and_implied_links_have_the_same_window() {
        let mut text = String::from("name = 'a1'\n[[link]]\nfrom = 'a'\nto = 'b'\n");
        for (site, port) in [("a", 1), ("b", 2)] {
            let peer = libp2p::PeerId::random();
            text += &format!(
                "[[node]]\nname = '{site}1'\nsite = '{site}'\npeer = '{peer}'\naddress = '10.0.0.1:{port}'\n"
            );
        }
        let directory = directory(&Config::parse(Path::new("x"), &text).unwrap()).unwrap();
        let windows: Vec<_> = directory.links().map(|(_, link)| link.window).collect();
        assert_eq!(windows, [attainable_window_bytes(); 2]);
    }
}

//! Asks the hosts that could have taken a held VM, while no daemon runs to do so.
//!
//! Invariant: any failure leaves the VM held, and the decision to the daemon.

use std::{net::Ipv4Addr, path::Path, time::Duration};

use lifeboat_protocol::{ids::VmId, ownership::Probe};
use tokio::{
    net::UnixStream,
    time::{interval, timeout},
};

use crate::{
    config::Config,
    drivers::transport::{self, Limits, Peer, TransportEvent},
    gate::{Domain, Gate},
    identity::NodeIdentity,
};

const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// The first question to a host is dropped while the wire version is negotiated.
const REPEAT_EVERY: Duration = Duration::from_millis(200);

/// Whether the VM is held, and all awaited hosts agree that it may start.
pub(super) async fn ends_hold(gate: &Gate, domain: &Domain, config: &Path) -> bool {
    if gate.probe(domain).is_none() {
        return false;
    }
    // Peers know a host by its key, so only one process may use it at a time.
    let (Ok(config), Ok(_turn)) = (Config::load(config), gate.lock_probes()) else { return false };
    if UnixStream::connect(config.control_socket()).await.is_ok() {
        return false;
    }
    let Some((vm, probe)) = gate.probe(domain) else { return false };
    match timeout(ANSWERS_WITHIN, agreement(&config, vm, probe.clone())).await {
        // A daemon that has started in the meantime may know more.
        Ok(Some(())) if gate.probe(domain) == Some((vm, probe)) => {
            gate.forget_wanted(vm);
            true
        }
        Ok(_) => false,
        Err(_) => {
            // If this fails, the next start only waits again.
            let _ = gate.stop_probing();
            false
        }
    }
}

/// `None` if a host disagrees or cannot be asked.
async fn agreement(config: &Config, vm: VmId, mut probe: Probe) -> Option<()> {
    let peer = |name: &String| {
        let host = config.other_nodes().find(|host| host.name == *name)?;
        Some(Peer { name: name.clone(), peer_id: host.peer, addresses: host.addresses.clone() })
    };
    let peers = probe.awaited().iter().map(peer).collect::<Option<_>>()?;
    let (identity, nonce) = (NodeIdentity::load(&config.key_file).ok()?, getrandom::u64().ok()?);
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    let (transport, mut events, _) =
        transport::start(identity.keypair(), &config.name, peers, listen, Limits::default())
            .await
            .ok()?;
    let mut repeats = interval(REPEAT_EVERY);
    while !probe.awaited().is_empty() {
        tokio::select! {
            _ = repeats.tick() => for host in probe.awaited() {
                transport.send(host, probe.message(vm, nonce));
            },
            event = events.recv() => if let TransportEvent::Received { from, bytes, .. } = event? {
                probe.receive(&from, nonce, &bytes).then_some(())?;
            },
        }
    }
    Some(())
}

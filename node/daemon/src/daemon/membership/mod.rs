//! Everything that changes the configuration of a running daemon: joins, removals, shared settings, SIGHUP and DNS.
//!
//! The `registry` thread does the work, and sends the event loop each new configuration as [`News`].

mod disputes;
mod invitations;
mod ledger;
mod network;
mod peers;
mod registry;
mod rejections;
mod reload;
mod removal;
mod settings;
mod spread;
#[cfg(test)]
mod tests;

pub(super) use invitations::check as check_invitations;

use std::{
    sync::{Arc, mpsc},
    thread,
    time::Instant,
};

use anyhow::Context;
use lifeboat_protocol::{Directory, Node, output::NoticeKind};
use tokio::{
    signal::unix::Signal,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

use super::{
    commands::Caller,
    reply::{Reply, now, promised},
};
use crate::problem;
use crate::problem::Problem;
use crate::{
    api::answer::Refusal,
    api::membership::{LONGEST_TTL, MOST_USES, MembershipRequest, Removal},
    config::{
        Config, Source,
        members::{Key, Member},
    },
    drivers::{
        background::Background,
        clock, failover,
        membership::{Endpoint, listen},
    },
    identity::NodeIdentity,
    legible,
};
use ledger::Ledger;
pub(super) use peers::Peers;
use registry::{Order, Registry, Task, Tasks};
use rejections::Rejections;

pub(super) enum News {
    Config(Arc<Config>, Directory),
    Rules(Box<lifeboat_hypervisor::preflight::Settings>, crate::config::access::Trust),
    Notice(NoticeKind, String),
    Standing(Standing),
}

/// What the event loop needs to know beside the configuration.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Standing {
    problems: Vec<Problem>,
    /// Whether this host is no longer a member.
    is_removed: bool,
    /// The hosts that are no longer members.
    former: Vec<Member>,
}

/// The event loop's handle. No method waits.
pub(super) struct Membership {
    tasks: Tasks,
    standing: Standing,
    rejections: Rejections,
    has_permits: bool,
    failover: Option<Arc<failover::Driver>>,
}

impl Membership {
    pub(super) fn start(
        config: &Arc<Config>,
        identity: NodeIdentity,
        mut hangups: Signal,
        failover: Option<Arc<failover::Driver>>,
        background: &mut Background,
    ) -> anyhow::Result<(Self, UnboundedReceiver<News>)> {
        let (source, stored) = Source::of(config)?;
        let listener = listen(&config.carrier_socket())
            .with_context(|| format!("cannot make a socket in {}", config.run_dir.display()))?;
        let endpoint = Arc::new(Endpoint::new(identity.keypair().clone())?);
        let ((tasks, queue), (sender, news)) = (mpsc::channel(), unbounded_channel());
        let tasks = Tasks(tasks);

        background.spawn(
            "membership socket",
            network::serve(listener, Arc::clone(&endpoint), tasks.clone(), failover.clone()),
        );
        let reloads = tasks.clone();
        background.spawn("SIGHUP", async move {
            while hangups.recv().await.is_some() {
                reloads.submit(Task::Reload);
            }
        });
        let ledger = Ledger::new(identity, source, stored, config.shared_log()?);
        let mut registry =
            Registry::new(ledger, Arc::clone(config), endpoint, tasks.clone(), sender);
        let standing = registry.start();
        failover.iter().for_each(|it| it.set_former(standing.former.clone()));
        let runtime = tokio::runtime::Handle::current();
        let thread = thread::Builder::new().name("membership".to_owned()).spawn(move || {
            let _context = runtime.enter();
            registry.run(&queue);
        });
        thread.context("cannot start the membership thread")?;
        Ok((
            Self {
                tasks,
                standing,
                rejections: Rejections::default(),
                has_permits: false,
                failover,
            },
            news,
        ))
    }

    pub(super) fn set_standing(&mut self, standing: Standing) {
        self.failover.iter().for_each(|it| it.set_former(standing.former.clone()));
        self.standing = standing;
    }

    /// Once this host has converted to the ownership rules with permits, it admits no host that lacks them.
    pub(super) fn set_permits(&mut self, has_permits: bool) {
        if has_permits && !std::mem::replace(&mut self.has_permits, true) {
            self.tasks.submit(Task::HasPermits);
        }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.standing.is_removed
    }

    /// The names and sites of the hosts that are no longer members.
    pub(super) fn former(&self) -> Vec<(String, String)> {
        self.standing.former.iter().map(|host| (host.name.clone(), host.site.clone())).collect()
    }

    /// Current problems, for `lifeboat status`.
    pub(super) fn problems(&self) -> &[Problem] {
        &self.standing.problems
    }

    /// Notes that a member has connected.
    pub(super) fn connected(&self, peer: libp2p::PeerId) {
        self.tasks.submit(Task::Seen(Key(peer)));
    }

    /// Notes that the transport or the carrier has rejected a key that is not listed.
    pub(super) fn rejected_unknown(&mut self, peer: &str, message: &Problem) {
        self.rejections.add(Instant::now(), peer, message.reworded(legible::text));
    }

    /// A problem for each key that has been rejected lately and is still not listed.
    pub(super) fn rejected_keys(&self, config: &Config) -> Vec<Problem> {
        let is_listed = |key: &str| {
            key.parse()
                .is_ok_and(|key: libp2p::PeerId| config.nodes.iter().any(|node| node.peer == key))
        };
        self.rejections.messages(Instant::now(), is_listed)
    }

    /// Notes that the transport has refused a key, and returns the problem to log. A removed host refuses all keys.
    pub(super) fn refused(&mut self, peer: &str, address: &str) -> Option<Problem> {
        if self.standing.is_removed {
            return None;
        }
        let key = peer.parse().ok().map(Key);
        let Some(host) = self.standing.former.iter().find(|host| Some(host.peer) == key) else {
            let text = problem!(
                UnknownPeer,
                "rejected unknown peer {peer} at {address}; if the host is yours, add it with \
                 `lifeboat invite` or a [[node]] entry"
            );
            self.rejected_unknown(peer, &text);
            return Some(text);
        };
        self.tasks.submit(Task::Seen(host.peer));
        Some(problem!(UnknownPeer, "rejected the former member {}; stop its daemon", host.name))
    }

    pub(super) fn answer(
        &self,
        request: MembershipRequest,
        caller: Caller,
        node: &Node,
        config: &Config,
    ) -> Reply {
        let order = match request {
            MembershipRequest::Invite { ttl_ms, uses } => invite(ttl_ms, uses)?,
            MembershipRequest::Settings => Order::ShowSettings,
            MembershipRequest::ChangeSettings { values, dry_run } => {
                Order::ChangeSettings { values, dry_run }
            }
            MembershipRequest::Approve => Order::Approve,
            MembershipRequest::Unconfirmed => Order::Unconfirmed,
            MembershipRequest::PlanRemoval { host, force } => {
                return now(self.plan_removal(&host, force, node, config)?.0);
            }
            MembershipRequest::Remove { host, peer, force } => {
                let (removal, key) = self.plan_removal(&host, force, node, config)?;
                if removal.peer != peer {
                    return Err(Refusal::not_now(format!("{host} has another key now; try again")));
                }
                Order::Remove { key, removal }
            }
        };
        promised(|promise| self.tasks.submit(Task::Order(order, caller, promise)))
    }

    fn plan_removal(
        &self,
        name: &str,
        force: bool,
        node: &Node,
        config: &Config,
    ) -> Result<(Removal, Key), Refusal> {
        let former = self.standing.former.iter().find(|host| host.name == name);
        let (site, key, already_removed) = match (config.node(name), former) {
            _ if name == config.name => {
                let why = format!("{name} is this host; run the command on another member");
                return Err(Refusal::wrong(why));
            }
            (Some(host), _) => {
                let danger = removal::danger(node, clock::now(), config, host);
                if let Some(why) = danger.filter(|_| !force) {
                    return Err(Refusal::not_now(format!("{name} was not removed: {why}")));
                }
                (&host.site, Key(host.peer), false)
            }
            (None, Some(host)) => (&host.site, host.peer, true),
            (None, None) => {
                let why = format!("there is no host {name:?}; `lifeboat status` lists them");
                return Err(Refusal::wrong(why));
            }
        };
        let vms = node.vms_view(clock::now()).into_iter().filter(|one| one.host == name);
        let removal = Removal {
            host: name.to_owned(),
            site: site.clone(),
            peer: key.to_string(),
            vms: vms.map(|one| crate::legible::text(&one.vm.vm.name)).collect(),
            already_removed,
        };
        Ok((removal, key))
    }
}

fn invite(ttl_ms: u64, uses: u32) -> Result<Order, Refusal> {
    if !(1..=LONGEST_TTL.as_millis()).contains(&ttl_ms.into()) {
        let days = LONGEST_TTL.as_secs() / 86_400;
        return Err(Refusal::wrong(format!("--ttl must be above zero and at most {days} days")));
    }
    if !(1..=MOST_USES).contains(&uses) {
        return Err(Refusal::wrong(format!("--uses must be from 1 to {MOST_USES}")));
    }
    Ok(Order::Invite { ttl_ms, uses })
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.tasks.submit(Task::Stop);
    }
}

//! Connects the two drivers of a replication round through the carriers.
//!
//! Invariant: each end closes its carrier move by itself, whatever becomes of the other.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::{fs::PermissionsExt, net},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use lifeboat_carrier::{AcceptMove, Channel, Compress, OpenMove};
use lifeboat_hypervisor::{VmId, replicas::Protected};
use lifeboat_protocol::output::NoticeKind;
use lifeboat_replica::round::{Outcome, Task};
use tokio::{
    net::{UnixListener, UnixStream},
    time::timeout,
};
use tracing::debug;

use super::{Replication, sessions::Due, together};
use crate::{
    api::compat,
    config::Config,
    drivers::{
        carrier::CarrierLink,
        lock,
        requests::{Client, RequestError},
        standby::{ANSWER_WITHIN, MeetingStep, Request, Status, ask, reason},
    },
    problem,
    problem::Problem,
};

const CHANNEL: &str = "replica";
/// How long an accepted round may take to connect. It may have to wait for tokens.
const CONNECTS_WITHIN: Duration = Duration::from_secs(120);

/// Where a round goes.
pub(crate) struct Route {
    pub(crate) host: String,
    pub(crate) link: String,
    pub(crate) streams: u16,
    pub(crate) weight: u16,
    pub(crate) is_grouped: bool,
}

/// One end of a carrier move, which is closed when this is dropped.
pub(super) struct End {
    carrier: CarrierLink,
    id: String,
    socket: PathBuf,
}

impl End {
    fn new(replication: &Replication, config: &Config, id: String, side: &str) -> Self {
        let socket = config.moves_dir().join(format!("{id}-{side}"));
        Self { carrier: replication.carrier.clone(), id, socket }
    }

    fn channels(&self) -> Vec<Channel> {
        vec![Channel { name: CHANNEL.into(), path: self.socket.clone() }]
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let (carrier, id) = (self.carrier.clone(), std::mem::take(&mut self.id));
        // A carrier ends an unused move by itself, and removes its own socket.
        let _ = fs::remove_file(&self.socket);
        tokio::spawn(async move { carrier.client()?.close_move(&id).await });
    }
}

impl Replication {
    pub(crate) fn join(&self, vm: VmId, group: &BTreeSet<VmId>, invites: bool) -> bool {
        let is_member = self.local.driver().protected().iter().any(|it| {
            it.vm == vm
                && it
                    .terms
                    .as_ref()
                    .is_some_and(|terms| terms.together == *group && !terms.is_paused)
        });
        if is_member && invites {
            self.sessions.invite(vm);
        }
        is_member
    }

    /// Returns the Unix time at which all members of a group were there, if they were.
    pub(crate) async fn meet(
        &self,
        vm: VmId,
        members: BTreeSet<VmId>,
        step: MeetingStep,
    ) -> Option<u64> {
        self.meetings.attend(vm, members, step).await
    }

    pub(crate) fn request_round(&self, vm: VmId) {
        self.sessions.request(vm, false);
    }

    /// Makes a round of every protected VM due.
    pub(crate) fn request_rounds(&self) {
        self.local.driver().protected().iter().for_each(|it| self.sessions.request(it.vm, false));
    }

    /// The VMs with a requested round that has neither completed nor failed.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = VmId> {
        let protected = self.local.driver().protected().into_iter();
        protected
            .filter(|it| {
                let Status { age_ms, problem, .. } = self.status(it.clone());
                self.sessions.is_requested(it.vm)
                    && age_ms.is_some()
                    && problem.is_none()
                    && it.terms.as_ref().is_some_and(|terms| !terms.is_paused)
            })
            .map(|it| it.vm)
    }

    /// Starts the checks that are due, and says when each VM needs a round. `is_current`: whether this host's copy of a
    /// VM may replace its replica.
    pub(crate) fn due(
        self: &Arc<Self>,
        client: &Arc<Client>,
        is_current: impl Fn(VmId) -> bool,
    ) -> Vec<Due> {
        let (due, checks) = self.sessions.poll(&self.local.driver().protected(), is_current);
        for (host, check) in checks {
            let (this, client) = (Arc::clone(self), Arc::clone(client));
            tokio::spawn(async move { this.check(&client, &host, check).await });
        }
        due
    }

    fn status(&self, protected: Protected) -> Status {
        let mut status = self.sessions.status(protected);
        let host = status.protected.terms.as_ref().map(|it| &it.host);
        // The replica is reported once it is overdue.
        if host.is_some_and(|host| self.local.is_switched_off(host)) {
            status.problem = None;
        } else if let Some(host) =
            host.filter(|host| status.is_due && !self.local.is_reachable(host))
        {
            status.problem = Some(problem!(
                HostUnreachable,
                "{host} is unreachable; bring it back unless it was removed, or choose another host with `lifeboat protect --to`"
            ));
        }
        status
    }

    pub(super) fn statuses(&self) -> Vec<Status> {
        self.local.driver().protected().into_iter().map(|it| self.status(it)).collect()
    }

    /// Runs one round, and says whether it ended in order. Dropping the future interrupts it.
    pub(crate) async fn replicate(&self, client: &Client, vm: VmId, route: Route) -> bool {
        let all = self.local.driver().protected();
        let Some(protected) = all.iter().find(|it| it.vm == vm) else { return false };
        let Some((running, task)) = self.sessions.begin_round(protected, &all) else {
            return false;
        };
        let (name, host) = (&protected.name, &route.host);
        match self.send(client, protected, &route, task, !running.is_invited()).await {
            Ok(outcome) => {
                debug!(vm = name, ?outcome, "replicated");
                if outcome.repaired_bytes > 0 {
                    let text = problem!(
                        ReplicaDamaged,
                        "{} bytes of the replica of {name} differed from its disks, and were repaired; check the storage of both hosts, and run `lifeboat doctor` on {host}",
                        outcome.repaired_bytes
                    );
                    self.local.notify(NoticeKind::Alarm, text);
                }
                running.succeed(outcome);
                true
            }
            Err(why) => {
                let why = why.text;
                let text = problem!(
                    ReplicationFailed,
                    "replication of {name} to {host} failed, and will be retried: {why}"
                );
                if running.fail(&text) {
                    self.local.notify(NoticeKind::Failed, text);
                }
                false
            }
        }
    }

    /// Opens a carrier move, once the other host has got the request to `accept` its name.
    pub(super) async fn connect(
        &self,
        client: &Client,
        route: &Route,
        accept: impl FnOnce(String) -> Request,
    ) -> Result<(End, net::UnixStream), String> {
        let config = client.config();
        let to = config.node(&route.host).ok_or("that host is no longer a member")?;
        let id = format!("{CHANNEL}-{:016x}", getrandom::u64().map_err(|error| error.to_string())?);
        ask::<()>(client, &route.host, accept(id.clone()), ANSWER_WITHIN)
            .await
            .map_err(|error| error.problem().text.clone())?;
        let end = End::new(self, &config, id, "out");
        let order = OpenMove {
            move_id: end.id.clone(),
            link: route.link.clone(),
            peer_id: to.peer.to_string(),
            addresses: to.addresses.clone(),
            streams: route.streams,
            channels: end.channels(),
            weight: route.weight.into(),
            compress: Compress::Auto,
        };
        let opened = async { self.carrier.client()?.open_move(order).await };
        opened.await.map_err(|error| format!("the carrier failed ({error})"))?;
        let stream = async { for_driver(UnixStream::connect(&end.socket).await?) };
        let stream = stream.await.map_err(|error| format!("the carrier failed ({error})"))?;
        Ok((end, stream))
    }

    async fn send(
        &self,
        client: &Client,
        protected: &Protected,
        route: &Route,
        task: Task,
        invites: bool,
    ) -> Result<Outcome, Problem> {
        let (vm, problem) = (protected.vm, |error| compat::problem(&reason(error)));
        let (_end, stream) = self
            .connect(client, route, |id| Request::Accept { vm, id })
            .await
            .map_err(|why| compat::problem(&why))?;
        let Some(terms) =
            protected.terms.as_ref().filter(|_| route.is_grouped && !task.only_verifies)
        else {
            return self.local.driver().advance(vm, stream, task, None).await.map_err(problem);
        };
        let (barrier, meetings) =
            together::barrier(client, &self.local.decider, vm, terms.together.clone(), invites);
        let (outcome, instant_ms) =
            tokio::join!(self.local.driver().advance(vm, stream, task, Some(barrier)), meetings);
        let outcome = outcome.map_err(problem)?;
        if outcome.is_point && self.sessions.falls_apart(vm, instant_ms.is_none()) {
            let text = problem!(
                GroupApart,
                "{} got a recovery point without the rest of its group; see `lifeboat replicas`",
                protected.name
            );
            self.local.notify(NoticeKind::Failed, text);
        }
        Ok(outcome)
    }

    /// Takes part in a round of the VM's owner.
    pub(crate) async fn accept_round(
        self: &Arc<Self>,
        config: &Config,
        from: &str,
        vm: VmId,
        id: String,
    ) -> Result<(), RequestError> {
        if !self.stand_by(vm, from).await {
            return Err(RequestError::failed(format!(
                "{} cannot confirm that {from} is its only owner; wait a minute if a migration of it has just failed, or see `lifeboat owners`",
                config.name
            )));
        }
        self.accept(config, from, vm, id, true).await.map_err(RequestError::failed)
    }

    /// Ends the replica's previous round, whose source has given it up. Unless `from` `is_source`, it relays a replica.
    pub(super) async fn accept(
        self: &Arc<Self>,
        config: &Config,
        from: &str,
        vm: VmId,
        id: String,
        is_source: bool,
    ) -> Result<(), String> {
        let peer =
            config.node(from).ok_or_else(|| format!("{} does not list {from}", config.name))?;
        if !id
            .strip_prefix(CHANNEL)
            .is_some_and(|rest| rest.chars().all(|it| it == '-' || it.is_ascii_hexdigit()))
        {
            return Err("that is not the name of a round".into());
        }
        if lock(&self.accepted).get(&vm).is_some_and(|(known, _)| *known == id) {
            return Ok(());
        }
        let end = End::new(self, config, id.clone(), "in");
        let listen = || {
            let listener = UnixListener::bind(&end.socket)?;
            fs::set_permissions(&end.socket, Permissions::from_mode(0o600)).map(|()| listener)
        };
        let listener = listen()
            .map_err(|error| format!("cannot listen on {}: {error}", end.socket.display()))?;
        let order = AcceptMove {
            move_id: id.clone(),
            from_peer: peer.peer.to_string(),
            channels: end.channels(),
        };
        let accepted = async { self.carrier.client()?.accept_move(order).await };
        accepted
            .await
            .map_err(|error| format!("the carrier of {} failed ({error})", config.name))?;
        let (this, sender) = (Arc::clone(self), (peer.name.clone(), peer.site.clone()));
        let task = tokio::spawn(async move {
            let _end = end;
            let connected = timeout(CONNECTS_WITHIN, listener.accept()).await;
            let Ok(Ok(Ok(stream))) = connected.map(|it| it.map(|(it, _)| for_driver(it))) else {
                return;
            };
            let received = match is_source {
                true => this.local.driver().receive_from(vm, stream, sender).await,
                false => this.local.driver().receive(vm, stream).await,
            };
            if let Err(error) = received {
                debug!(%vm, %error, "a replication round ended");
            }
        });
        let mut accepted = lock(&self.accepted);
        accepted.retain(|_, (_, task)| !task.is_finished());
        accepted.insert(vm, (id, task.abort_handle())).inspect(|(_, earlier)| earlier.abort());
        Ok(())
    }
}

fn for_driver(stream: UnixStream) -> io::Result<net::UnixStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false).map(|()| stream)
}

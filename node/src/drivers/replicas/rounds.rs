//! Connects the two drivers of a replication round through the carriers, and remembers how rounds went.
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
use lifeboat_hypervisor::{
    VmId,
    replicas::{Protected, Round},
};
use lifeboat_protocol::{codes::split, output::NoticeKind, problem};
use tokio::{
    net::{UnixListener, UnixStream},
    time::timeout,
};
use tracing::debug;

use super::{ANSWER_WITHIN, Request, Service, Status, ask, files, lock, reason, together};
use crate::{
    config::Config,
    drivers::{carrier::CarrierLink, requests::Client},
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

/// What is known about a VM's rounds since this daemon started.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Counts an operator's requests; `served` is the last that a complete round began after.
    requested: u64,
    served: u64,
    /// Whether the scheduler has yet to learn of a request.
    is_new: bool,
    verify: bool,
    running: u32,
    /// Whether another member of its group has asked for the next round.
    is_invited: bool,
    /// Whether its last point was not taken together with its group.
    is_apart: bool,
    /// The result of the last verification, which later rounds do not replace.
    repaired_bytes: Option<u64>,
    problem: Option<String>,
}

/// A VM whose rounds may be scheduled.
pub(crate) struct Due {
    pub(crate) vm: VmId,
    pub(crate) host: String,
    /// One of the two is zero.
    pub(crate) due_in: Duration,
    pub(crate) overdue_by: Duration,
    /// Whether an operator has just asked for a round.
    pub(crate) is_new: bool,
    pub(crate) is_grouped: bool,
}

/// One end of a carrier move, which is closed when this is dropped.
struct End {
    carrier: CarrierLink,
    id: String,
    socket: PathBuf,
}

impl End {
    fn new(service: &Service, config: &Config, id: String, side: &str) -> Self {
        let socket = config.moves_dir().join(format!("{id}-{side}"));
        Self { carrier: service.carrier.clone(), id, socket }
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

/// Counts a round as running until it is dropped.
struct Running<'a>(&'a Service, VmId);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.0.progress).entry(self.1).and_modify(|it| it.running -= 1);
    }
}

impl Service {
    pub(super) fn request_round(&self, vm: VmId, verify: bool) {
        let mut all = lock(&self.progress);
        let progress = all.entry(vm).or_default();
        progress.requested += 1;
        progress.verify |= verify;
        (progress.is_new, progress.problem, progress.repaired_bytes) = (true, None, None);
    }

    pub(super) fn join(&self, vm: VmId, group: &BTreeSet<VmId>, invites: bool) -> bool {
        let is_member = self.driver().protected().iter().any(|it| {
            it.vm == vm && it.terms.as_ref().is_some_and(|terms| terms.together == *group)
        });
        if let Some(progress) =
            lock(&self.progress).get_mut(&vm).filter(|it| is_member && invites && it.running == 0)
        {
            progress.is_invited = true;
        }
        is_member
    }

    /// Makes a round of every protected VM due.
    pub(crate) fn request_rounds(&self) {
        self.driver().protected().iter().for_each(|it| self.request_round(it.vm, false));
    }

    /// The VMs with a requested round that has neither completed nor failed.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = VmId> {
        let is_awaited = |it: &Status| {
            it.is_requested
                && it.age_ms.is_some()
                && it.problem.is_none()
                && it.protected.terms.is_some()
        };
        self.statuses().into_iter().filter(is_awaited).map(|it| it.protected.vm)
    }

    /// `is_current`: whether this host's copy of a VM may replace its replica.
    pub(crate) fn due(&self, is_current: impl Fn(VmId) -> bool) -> Vec<Due> {
        let (protected, mut all) = (self.driver().protected(), lock(&self.progress));
        all.retain(|vm, it| {
            it.running > 0 || protected.iter().any(|one| one.vm == *vm && one.terms.is_some())
        });
        let due = |one: &Protected| {
            let terms = one.terms.as_ref().filter(|_| is_current(one.vm))?;
            let progress = all.entry(one.vm).or_default();
            let every = Duration::from_secs(terms.every_s);
            let age = age_ms(one).map_or(every, Duration::from_millis);
            let is_wanted =
                progress.requested > progress.served || progress.running > 0 || progress.is_invited;
            Some(Due {
                vm: one.vm,
                host: terms.host.clone(),
                due_in: if is_wanted { Duration::ZERO } else { every.saturating_sub(age) },
                overdue_by: age.saturating_sub(every),
                is_new: std::mem::take(&mut progress.is_new),
                is_grouped: !terms.together.is_empty() && one.last.is_some(),
            })
        };
        protected.iter().filter_map(due).collect()
    }

    pub(super) fn statuses(&self) -> Vec<Status> {
        let (all, none) = (lock(&self.progress), Progress::default());
        let status = |mut protected: Protected| {
            let (progress, age_ms) = (all.get(&protected.vm).unwrap_or(&none), age_ms(&protected));
            let is_requested = progress.requested > progress.served || age_ms.is_none();
            let terms = protected.terms.as_ref();
            let is_due = is_requested || age_ms >= terms.map(|it| it.every_s.saturating_mul(1000));
            let away = terms.map(|it| &it.host).filter(|host| is_due && !self.is_reachable(host));
            let away = away.map(|host| {
                problem!(HostUnreachable, "{host} is unreachable; bring it back, or choose another host with `lifeboat protect --to`")
            });
            if let Some(last) = &mut protected.last {
                last.repaired_bytes = progress.repaired_bytes;
            }
            let (is_running, problem) = (progress.running > 0, away.or(progress.problem.clone()));
            Status { protected, age_ms, is_due, is_running, is_requested, problem }
        };
        self.driver().protected().into_iter().map(status).collect()
    }

    /// Runs one round, and says whether it completed. Dropping the future interrupts it.
    pub(crate) async fn replicate(&self, client: &Client, vm: VmId, route: Route) -> bool {
        let Some(protected) = self.driver().protected().into_iter().find(|it| it.vm == vm) else {
            return false;
        };
        let (request, verify, invites) = {
            let mut all = lock(&self.progress);
            let progress = all.entry(vm).or_default();
            progress.running += 1;
            (progress.requested, progress.verify, !std::mem::take(&mut progress.is_invited))
        };
        let (_running, name) = (Running(self, vm), &protected.name);
        let result = self.send(client, &protected, &route, verify, invites).await;
        let mut all = lock(&self.progress);
        let progress = all.entry(vm).or_default();
        match &result {
            Ok(round) => {
                debug!(vm = name, ?round, "replicated");
                (progress.served, progress.problem) = (request, None);
                if verify && request == progress.requested {
                    (progress.verify, progress.repaired_bytes) = (false, round.repaired_bytes);
                }
                if let Some(bytes) = round.repaired_bytes.filter(|bytes| *bytes > 0) {
                    let text = problem!(
                        ReplicaDamaged,
                        "{bytes} bytes of the replica of {name} differed, and were repaired; check the storage of {}",
                        route.host
                    );
                    self.notify(NoticeKind::Alarm, text);
                }
            }
            Err(why) => {
                let why = split(why).map_or(&**why, |(text, _)| text);
                let text = problem!(
                    ReplicationFailed,
                    "replication of {name} to {} failed, and will be retried: {why}",
                    route.host
                );
                if progress.problem.as_ref() != Some(&text) {
                    self.notify(NoticeKind::Failed, text.clone());
                }
                // A later request is judged by its own round.
                progress.problem = Some(text).filter(|_| request == progress.requested);
            }
        }
        result.is_ok()
    }

    async fn send(
        &self,
        client: &Client,
        protected: &Protected,
        route: &Route,
        verify: bool,
        invites: bool,
    ) -> Result<Round, String> {
        let (config, vm) = (client.config(), protected.vm);
        let to = config.node(&route.host).ok_or("that host is no longer a member")?;
        let id = format!("{CHANNEL}-{:016x}", getrandom::u64().map_err(|error| error.to_string())?);
        ask::<()>(client, &route.host, Request::Accept { vm, id: id.clone() }, ANSWER_WITHIN)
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
        let Some((points, terms)) =
            self.hypervisor.points().zip(protected.terms.as_ref()).filter(|_| route.is_grouped)
        else {
            return self.driver().replicate(vm, stream, verify).await.map_err(reason);
        };
        let (barrier, meetings) =
            together::barrier(client, &self.decider, vm, terms.together.clone(), invites);
        let (round, instant_ms) =
            tokio::join!(points.replicate_together(vm, stream, verify, barrier), meetings);
        let (round, is_apart) = (round.map_err(reason)?, instant_ms.is_none());
        if !std::mem::replace(&mut lock(&self.progress).entry(vm).or_default().is_apart, is_apart)
            && is_apart
        {
            let text = problem!(
                GroupApart,
                "{} got a recovery point without the rest of its group; see `lifeboat replicas`",
                protected.name
            );
            self.notify(NoticeKind::Failed, text);
        }
        Ok(round)
    }

    /// Ends the replica's previous round, whose source has given it up.
    pub(super) async fn accept(
        self: &Arc<Self>,
        config: &Config,
        from: &str,
        vm: VmId,
        id: String,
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
            if let Ok(Ok(Ok(stream))) = connected.map(|it| it.map(|(stream, _)| for_driver(stream)))
                && let Err(error) = this.driver().receive_from(vm, stream, sender).await
            {
                debug!(%vm, %error, "a replication round ended");
            }
        });
        let mut accepted = lock(&self.accepted);
        accepted.retain(|_, (_, task)| !task.is_finished());
        accepted.insert(vm, (id, task.abort_handle())).inspect(|(_, earlier)| earlier.abort());
        Ok(())
    }
}

/// A recovery point from the future counts as none, so that a clock that was set back stops no round.
fn age_ms(protected: &Protected) -> Option<u64> {
    files::now_ms().checked_sub(protected.last?.captured_at_ms)
}

fn for_driver(stream: UnixStream) -> io::Result<net::UnixStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false).map(|()| stream)
}

//! The lease guard: a process that renews this host's leases, stops the guests that lose theirs, and feeds the watchdog.
//!
//! It outlives the daemon, and needs neither that nor libvirt. [`Holder`] makes its decisions.
//!
//! Invariants:
//! - the watchdog is armed before a guest depends on it;
//! - the loop that feeds it waits for no disk and no network.

pub mod client;
mod device;
mod files;
mod guests;
mod renew;
mod watchdog;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use anyhow::Context;
use lifeboat_protocol::{
    Instant, NodeId, VmId,
    leases::{self, Answer, Holder, Version},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};
use tracing::{info, warn};

use self::{
    client::{Orders, Request, Status},
    files::{Running, Stored},
    guests::Guests,
    watchdog::Watchdog,
};
pub(crate) use self::{
    files::{Contact, Files},
    renew::connect,
};
use crate::{
    config::Config,
    drivers::{clock, membership::Endpoint},
    gate::{Domain, Gate},
    identity::NodeIdentity,
};

const TICK: Duration = Duration::from_millis(200);
/// A local client has sent its request by then.
const REQUEST_WITHIN: Duration = Duration::from_millis(500);
/// libvirt has started QEMU by then, or has died during the start.
const STARTS_WITHIN: Duration = Duration::from_secs(120);
const STORES_AGAIN_AFTER: Duration = Duration::from_secs(1);

enum Done {
    Renewed(NodeId, (Version, Instant), Option<Answer>),
    Stored(Stored, Result<(), lifeboat_store::Error>),
}

struct Guard {
    files: Files,
    gate: Gate,
    endpoint: std::sync::Arc<Endpoint>,
    holder: Holder,
    guests: Guests,
    watchdog: Watchdog,
    contacts: BTreeMap<NodeId, Contact>,
    /// The starts that the libvirt hook has let pass, until their process is seen.
    starting: BTreeMap<VmId, Instant>,
    /// The VMs that it has stopped, until the daemon has been told.
    stopped: BTreeSet<VmId>,
    /// The names of those that it has stopped, until they may start again.
    owed: BTreeMap<VmId, String>,
    tasks: JoinSet<Done>,
    /// The durable file, or `None` while that is being written.
    stored: Option<Stored>,
    written: Option<Running>,
    is_write_failing: bool,
    /// Whether the daemon wants no leases any more.
    is_dismissed: bool,
}

/// Runs until it is signalled or dismissed, and nothing depends on it.
pub fn run(config: Config) -> anyhow::Result<()> {
    // Neither guests nor swapping may delay it. Without the privileges, as in the demo, it runs as it is.
    let _ = rustix::process::setsid();
    let _ = rustix::process::setpriority_process(None, -20);
    if rustix::process::geteuid().is_root() {
        // SAFETY: the call takes no pointer.
        unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(&config))
}

async fn serve(config: &Config) -> anyhow::Result<()> {
    let files = Files::new(&config.state_dir, &config.run_dir);
    let _alone = files.lock().context("another lease guard runs, or run_dir cannot be written")?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut guard = Guard::open(config, files.clone())?;
    let _ = fs::remove_file(files.socket());
    let listener = UnixListener::bind(files.socket())?;
    fs::set_permissions(files.socket(), std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let (mut ticks, mut is_signalled) = (interval(TICK), false);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    info!("the lease guard is ready");
    loop {
        guard.review().await;
        let is_needed =
            guard.holder.standing().next().is_some() || guard.holder.unstored().is_some();
        if !guard.watchdog.is_armed() && (is_signalled || guard.is_dismissed && !is_needed) {
            return Ok(fs::remove_file(files.socket())?);
        }
        tokio::select! {
            _ = ticks.tick() => {}
            Some(done) = guard.tasks.join_next() => guard.finish(done?),
            Ok((stream, _)) = listener.accept() => guard.answer(stream).await,
            _ = terminate.recv() => is_signalled = true,
        }
    }
}

impl Guard {
    fn open(config: &Config, files: Files) -> anyhow::Result<Self> {
        let (stored, running) = (files.stored()?, files.running());
        let stored = match stored {
            Some(stored) => stored,
            None => Stored::new(getrandom::u64().map_err(anyhow::Error::msg)?),
        };
        let identity = NodeIdentity::load(&config.key_file)?;
        Ok(Self {
            gate: Gate::new(&config.state_dir, &config.run_dir),
            endpoint: Endpoint::new(identity.keypair().clone())?.into(),
            holder: Holder::new(stored.promises.clone(), running.memory),
            guests: Guests::new(config),
            watchdog: Watchdog::new(running.watchdog),
            contacts: stored.contacts.clone(),
            stored: Some(stored),
            starting: running.starting.into_iter().collect(),
            stopped: BTreeSet::new(),
            owed: BTreeMap::new(),
            tasks: JoinSet::new(),
            written: None,
            is_write_failing: false,
            is_dismissed: false,
            files,
        })
    }

    /// The VMs that have a process, or may be about to.
    fn present(&self) -> BTreeSet<VmId> {
        self.guests.running().map(|(vm, _)| vm).chain(self.starting.keys().copied()).collect()
    }

    /// Why this host cannot keep a promise.
    fn obstacle(&self) -> Option<String> {
        self.watchdog.timeout().err().or_else(|| self.guests.obstacle())
    }

    async fn review(&mut self) {
        self.guests.look().await;
        let now = clock::now();
        let running =
            BTreeMap::from_iter(self.guests.running().map(|(vm, it)| (vm, it.to_owned())));
        self.starting.retain(|vm, at| !running.contains_key(vm) && now.since(*at) < STARTS_WITHIN);
        let timeout = self.watchdog.timeout().ok().filter(|_| self.obstacle().is_none());
        let present = self.present();
        self.holder.review(now, timeout, &present);
        let order = self.holder.watchdog(&present);
        if order != leases::Watchdog::Off && !self.watchdog.is_armed() {
            // The next guard must know that the watchdog may be running.
            self.watchdog.note_arming();
            self.write_running();
        }
        if !self.watchdog.follow(order) {
            self.holder.review(now, None, &present);
        }
        let lapsed = running.into_iter().filter(|(vm, _)| self.holder.must_stop(*vm));
        for (vm, name) in Vec::from_iter(lapsed) {
            if self.stopped.insert(vm) {
                warn!(%vm, name, "stopping a guest, because its lease has ended");
                self.owed.insert(vm, name);
                self.ask_for_starts();
            }
            self.guests.stop(vm, self.holder.timing().watchdog / 5).await;
        }
        self.store();
        self.renew(now);
        self.write_running();
    }

    /// The daemon starts a stopped guest again if this host still owns it. It drops such a request while libvirt
    /// still lists the guest as running, so the request is repeated.
    fn ask_for_starts(&mut self) {
        self.owed.retain(|vm, name| {
            let is_asked = self.gate.want(&Domain { name: name.clone(), id: Some(*vm) }).is_ok();
            !is_asked || self.holder.must_stop(*vm)
        });
    }

    fn store(&mut self) {
        let promises = self.holder.unstored();
        let is_due = |it: &mut Stored| promises.is_some() || it.contacts != self.contacts;
        if let Some(before) = self.stored.take_if(is_due) {
            let promises = promises.cloned().unwrap_or(before.promises);
            let (files, stored) =
                (self.files.clone(), Stored { promises, contacts: self.contacts.clone() });
            self.tasks.spawn_blocking(move || {
                let result =
                    files.store(&stored).inspect_err(|_| std::thread::sleep(STORES_AGAIN_AFTER));
                Done::Stored(stored, result)
            });
        }
    }

    fn renew(&mut self, now: Instant) {
        for grantor in self.holder.take_due(now) {
            let Some(contact) = self.contacts.get(&grantor).cloned() else { continue };
            let (endpoint, list) = (self.endpoint.clone(), self.holder.list_for(grantor));
            let (asked, within) = ((list.version, now), self.holder.timing().lease / 2);
            self.tasks.spawn(async move {
                let answer = timeout(within, renew::ask(&endpoint, &contact, list)).await;
                Done::Renewed(grantor, asked, answer.ok().flatten())
            });
        }
    }

    fn finish(&mut self, done: Done) {
        match done {
            Done::Renewed(from, asked, Some(Answer::Granted(grant))) => {
                self.holder.granted(clock::now(), from, asked, grant);
            }
            Done::Renewed(..) => {}
            Done::Stored(stored, Ok(())) => {
                self.holder.set_stored(stored.promises.clone());
                self.stored = Some(stored);
            }
            Done::Stored(stored, Err(error)) => {
                warn!("{error}; the leases stay as they are");
                self.stored = Some(Stored { contacts: BTreeMap::new(), ..stored });
            }
        }
    }

    /// A guard that misses a change here stops its guests sooner, never later.
    fn write_running(&mut self) {
        let running = Running {
            memory: self.holder.memory().clone(),
            starting: self.starting.clone().into_iter().collect(),
            watchdog: self.watchdog.saved(),
        };
        if self.written.as_ref() != Some(&running) {
            let result = self.files.write_running(&running);
            if let (Err(error), false) = (&result, self.is_write_failing) {
                warn!("{error}; a restart of the guard would lose its leases");
            }
            self.is_write_failing = result.is_err();
            self.written = result.ok().map(|()| running);
        }
    }

    async fn answer(&mut self, stream: UnixStream) {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        let _ = timeout(REQUEST_WITHIN, stream.read_line(&mut line)).await;
        let Ok(request) = serde_json::from_str(&line) else { return };
        let answer = match request {
            Request::Orders(orders) => serde_json::to_string(&self.obey(*orders).await),
            Request::Start(vm) => serde_json::to_string(&self.admit(vm).await),
            Request::Stopped(vm) => serde_json::to_string(&self.starting.remove(&vm).is_some()),
        };
        if let Ok(answer) = answer {
            let _ = timeout(REQUEST_WITHIN, stream.write_all((answer + "\n").as_bytes())).await;
        }
    }

    async fn obey(&mut self, Orders { wishes, mut contacts, watchdog }: Orders) -> Status {
        let needed = BTreeSet::from_iter(self.holder.standing().flat_map(|it| it.grantors()));
        for (grantor, contact) in self.contacts.iter().filter(|(it, _)| needed.contains(it)) {
            contacts.entry(*grantor).or_insert_with(|| contact.clone());
        }
        (self.contacts, self.is_dismissed) = (contacts, wishes.arbiter.is_none());
        self.watchdog.configure(watchdog, wishes.lease / 3);
        self.guests.look().await;
        self.holder.wish(clock::now(), wishes, &self.present());
        self.review().await;
        self.ask_for_starts();
        let running = self.present();
        let stopped = self.stopped.extract_if(.., |vm| !running.contains(vm)).collect();
        Status {
            report: self.holder.report(Some(clock::now())),
            obstacle: self.obstacle(),
            stopped,
        }
    }

    /// Whether a guest may start.
    async fn admit(&mut self, vm: VmId) -> bool {
        self.review().await;
        if self.holder.must_stop(vm) {
            return false;
        }
        self.starting.insert(vm, clock::now());
        self.review().await;
        let may_start =
            !self.holder.is_watched(vm) || self.watchdog.is_running() && !self.holder.must_stop(vm);
        self.starting.retain(|it, _| may_start || *it != vm);
        may_start
    }
}

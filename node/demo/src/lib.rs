//! The demo: two sites as processes on loopback, an evacuation, and a dead initiator.
//!
//! Nothing in it is played: every host is a daemon, a carrier and a hypervisor, each a process of
//! its own, whose guests hold real memory and write to it; the link between the sites is emulated
//! in capacity and delay. The demo gives one command to one daemon, then only looks on, but for
//! killing a daemon and starting it again. What it says in the end it has from the hypervisors.
//!
//! This crate is no public interface. Programs use `lifeboat`, which re-exports what is released.
#![allow(missing_docs)]

mod battery;
pub mod cluster;
mod disaster;
mod failover;
mod guests;
mod options;
mod outputs;
mod picture;
mod place;
mod screen;
mod summary;
mod switch_off;
mod verdict;
mod watch;

use lifeboat_api::{self as api, control};
use lifeboat_config::{self as config, identity, lifeline};
use lifeboat_render as render;
use lifeboat_units as units;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use lifeboat_embedded::{hypervisor::protocol::Definition, wan};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use crate::{
    api::{
        Request, Started, Status, Terms,
        demo::{Happening, Record, Setting, Verdict, measured},
    },
    render::{timeline, words},
    units::{ByteSize, format_duration},
};
use cluster::{Cluster, Layout};
use disaster::Disaster;
pub use options::{DemoOptions, Kill};
use outputs::Outputs;
use picture::Picture;
use place::Place;
pub use screen::NobodyReads;
use screen::Screen;
use watch::Watch;

/// Between two pictures.
const SHOW_EVERY: Duration = Duration::from_millis(250);
/// How long the daemons may take to tell of the last move after it was seen.
const REPORT_WITHIN: Duration = Duration::from_secs(5);
/// Beside five times what physics allows, an evacuation may take so long.
const GRACE: Duration = Duration::from_secs(60);

/// A demo that can be played: all that it was told makes sense, and all that it is to write can be
/// written.
#[derive(Debug)]
pub struct Demo {
    options: DemoOptions,
    outputs: Outputs,
    place: Place,
    battery: Option<Duration>,
    shows_failover: bool,
    switches_off: bool,
    is_verbose: bool,
    viewer: Option<oneshot::Sender<PathBuf>>,
}

impl Demo {
    /// Checks the options and makes the directory.
    ///
    /// # Errors
    /// A sentence that says what to change; nothing was started or left behind.
    pub fn new(options: DemoOptions) -> anyhow::Result<Self> {
        options.check()?;
        let outputs = Outputs::open(&options)?;
        let place = Place::make(options.keep.as_deref())?;
        Ok(Self {
            options,
            outputs,
            place,
            battery: None,
            shows_failover: false,
            switches_off: false,
            is_verbose: false,
            viewer: None,
        })
    }

    /// With a battery, site a loses power after that time, and no daemon is killed before.
    #[doc(hidden)]
    pub fn set_battery(&mut self, battery: Option<Duration>) {
        self.battery = battery;
    }

    /// Shows unattended failover in place of an evacuation. [`Self::run`] then tells whether every VM runs once.
    #[doc(hidden)]
    pub fn set_failover(&mut self, shows_failover: bool) {
        self.shows_failover = shows_failover;
    }

    /// Site a shares a battery that is too short, and its hosts switch off as they become empty.
    #[doc(hidden)]
    pub fn set_switch_off(&mut self, switches_off: bool) {
        self.switches_off = switches_off;
    }

    /// Also shows the shares of the link, the statistics, and every event of a failover.
    #[doc(hidden)]
    pub fn set_verbose(&mut self, is_verbose: bool) {
        self.is_verbose = is_verbose;
    }

    /// Prepares for a dashboard: the evacuation gets a deadline, and the hosts run on after it until a signal.
    /// Once it has started, the receiver gets the control socket of a daemon that will not be killed.
    #[doc(hidden)]
    pub fn with_viewer(&mut self) -> oneshot::Receiver<PathBuf> {
        let (sender, receiver) = oneshot::channel();
        self.viewer = Some(sender);
        receiver
    }

    /// Runs the demo; whether every VM arrived once, intact.
    ///
    /// # Errors
    /// If the machine has too little memory, a process does not come up, it is interrupted, or
    /// nobody reads the output any more ([`NobodyReads`]). All processes are gone by then.
    pub async fn run(self) -> anyhow::Result<bool> {
        let Self {
            options,
            outputs,
            mut place,
            battery,
            shows_failover,
            switches_off,
            is_verbose,
            viewer,
        } = self;
        let guests = match (shows_failover, switches_off) {
            (true, _) => guests::small_guests(&options),
            (_, true) => guests::equal_guests(&options),
            _ => guests::guests(&options),
        };
        let mut system = sysinfo::System::new();
        system.refresh_memory();
        guests::fit(&options, &guests, system.available_memory())?;
        let (is_viewed, mut interrupted) = (viewer.is_some(), std::pin::pin!(interrupted()));
        let playing = async {
            if shows_failover {
                let played =
                    failover::play(&options, &guests, place.path(), viewer, is_verbose).await;
                return played.map(|(is_good, cluster, arbiter)| (is_good, cluster, Some(arbiter)));
            }
            let played = match battery {
                _ if switches_off => {
                    switch_off::play(&options, battery, &guests, place.path(), viewer).await
                }
                Some(time) => {
                    battery::play(&options, time, &guests, place.path(), viewer, is_verbose).await
                }
                None => play(&options, &guests, outputs, place.path(), viewer, is_verbose).await,
            };
            played.map(|(is_good, cluster)| (is_good, cluster, None))
        };
        let played = tokio::select! {
            played = playing => played,
            signal = &mut interrupted => {
                bail!("ended by {}; all processes of the demo are gone", signal?);
            }
        };
        if is_viewed && played.is_ok() {
            let _ = writeln!(io::stderr(), "\nThe hosts and the dashboard stay up until Ctrl-C.");
            interrupted.await?;
        }
        let played = played.map(|(all_intact, _cluster, _arbiter)| all_intact);
        let is_wanted = !played.as_ref().is_err_and(|error| error.is::<NobodyReads>());
        if is_wanted && !matches!(played, Ok(true)) {
            place.keep();
        }
        if place.is_kept() {
            // Nobody may listen any more.
            let _ = writeln!(
                io::stderr(),
                "Configurations, journals and logs of all hosts are in {}.",
                place.path().display()
            );
        }
        played
    }
}

async fn interrupted() -> anyhow::Result<&'static str> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(tokio::select! {
        _ = interrupt.recv() => "Ctrl-C",
        _ = terminate.recv() => "SIGTERM",
        _ = hang_up.recv() => "the loss of its terminal",
    })
}

/// Brings everything up, plays, and tells how it went.
async fn play(
    options: &DemoOptions,
    guests: &[(String, Definition)],
    outputs: Outputs,
    directory: &Path,
    viewer: Option<oneshot::Sender<PathBuf>>,
    is_verbose: bool,
) -> anyhow::Result<(bool, Cluster)> {
    let screen = Screen::new();
    screen.say(&announcement(options, guests))?;
    let mut cluster = Cluster::start_with_permits(layout(options, guests, directory)?).await?;
    let deadline = viewer.is_some().then(|| deadline(options, guests));
    wait_until_the_link_is_issued(&cluster).await?;
    let before = verdict::before(&cluster).await?;
    let mut show = Show::start(options, guests, screen, &cluster, deadline).await?;
    if let Some(viewer) = viewer {
        let b1_is_killed = matches!(&options.kill, Kill::Host { name, .. } if name == "b1");
        // The demo runs also if the viewer has gone.
        let _ = viewer.send(cluster.host(if b1_is_killed { "a1" } else { "b1" })?.socket());
    }
    let ending = show.look_on(&mut cluster, is_verbose).await;
    show.screen.close();
    let is_over = ending?;
    let wan_after = forwarded(&cluster).await?;
    let verdict = verdict::judge(&cluster, before).await?;
    let record = show.record(wan_after, verdict);
    let json = || Ok(serde_json::to_string_pretty(&record)? + "\n");
    let written = outputs.write(json, || timeline::svg(&record));
    let summary = if is_verbose { summary::text(&record) } else { summary::brief(&record) };
    Screen::Plain { told: None }.say(&format!("\n{summary}"))?;
    written?;
    if !is_over {
        bail!(
            "timed out after {}, five times the ideal time plus a minute",
            format_duration(time_limit(options, guests))
        );
    }
    Ok((record.verdict.all_intact, cluster))
}

/// Waits as a new issuer does, who cannot know what its former life has granted. Hosts that have
/// been up for a while have that behind them.
async fn wait_until_the_link_is_issued(cluster: &Cluster) -> anyhow::Result<()> {
    let within = cluster.patience();
    let deadline = Instant::now() + within;
    while tokens_issued(cluster).await? < 1000 {
        if Instant::now() > deadline {
            bail!("site b did not take over the link within {} s", within.as_secs());
        }
        sleep(SHOW_EVERY).await;
    }
    Ok(())
}

/// Tokens of the link to site b that its hosts issue, as each reports for itself: not every host
/// hears from all issuers.
async fn tokens_issued(cluster: &Cluster) -> anyhow::Result<u16> {
    let mut tokens = 0;
    for host in cluster.hosts().iter().filter(|host| host.site == "b") {
        let status: Status = cluster.ask(&host.name, &Request::Status).await?;
        let link = status.links.iter().find(|link| link.name == "a>b");
        let issuers = link.map_or(&[][..], |link| &link.issuers);
        let own = issuers.iter().filter(|issuer| issuer.host == status.node);
        tokens += own.map(|issuer| issuer.tokens).sum::<u16>();
    }
    Ok(tokens)
}

fn announcement(options: &DemoOptions, guests: &[(String, Definition)]) -> String {
    format!(
        "Two sites, a and b, of {} {} each, as processes on this machine.\n{} with {} of \
         memory run at site a. The link to site b carries {}\nat a round-trip time of {}: \
         sending every byte takes {}. The hosts\nmeasure the capacity \
         themselves.\nStarting {} hosts ...",
        options.hosts,
        if options.hosts == 1 { "host" } else { "hosts" },
        words::vms(guests.len()),
        ByteSize(guests::memory(guests)),
        options.wan,
        format_duration(options.rtt),
        words::seconds(
            u64::try_from(guests::bound(options, guests).as_millis()).unwrap_or(u64::MAX)
        ),
        options.hosts * 2,
    )
}

fn layout(
    options: &DemoOptions,
    guests: &[(String, Definition)],
    directory: &Path,
) -> anyhow::Result<Layout> {
    Ok(Layout {
        program: std::env::current_exe().context("cannot find the lifeboat program")?,
        directory: directory.to_owned(),
        hosts: options.host_names(),
        vms: guests.to_vec(),
        memory: guests::host_memory(options, guests),
        capacity_bits: options.wan.bits_per_sec(),
        rtt_ms: options.rtt.as_secs_f64() * 1000.0,
    })
}

fn setting(options: &DemoOptions) -> Setting {
    Setting {
        hosts: options.host_names().into_iter().map(|(name, _)| name).collect(),
        hosts_per_site: usize::from(options.hosts),
        capacity_bytes_per_sec: options.wan.bytes_per_sec(),
        rtt_ms: u64::try_from(options.rtt.as_millis()).unwrap_or(u64::MAX),
        seed: options.seed,
        kill: options.kill.to_string(),
    }
}

/// Twice the ideal time, plus 20 s for the start and the killed daemon.
fn deadline(options: &DemoOptions, guests: &[(String, Definition)]) -> Duration {
    Duration::from_secs(guests::bound(options, guests).as_secs() * 2 + 20)
}

fn time_limit(options: &DemoOptions, guests: &[(String, Definition)]) -> Duration {
    let limit = guests::bound(options, guests) * 5 + GRACE;
    Duration::from_secs(limit.as_secs())
}

/// An evacuation that is looked at.
struct Show {
    screen: Screen,
    watch: Watch,
    picture: Picture,
    disaster: Disaster,
    happened: Vec<Happening>,
    started: Instant,
    limit: Duration,
    /// What had left on the WAN before, from a to b and back.
    wan_before: (u64, u64),
}

impl Show {
    /// Gives the command, and begins to look.
    async fn start(
        options: &DemoOptions,
        guests: &[(String, Definition)],
        screen: Screen,
        cluster: &Cluster,
        deadline: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let initiator = cluster.hosts()[0].name.clone();
        let picture = Picture::new(setting(options), guests);
        let wan_before = forwarded(cluster).await?;
        let deadline_ms = deadline.map(|deadline| deadline.as_secs() * 1000);
        let terms = Terms { from: vec!["a".to_owned()], to: vec!["b".to_owned()], deadline_ms };
        let started = Instant::now();
        let _: Started = cluster.ask(&initiator, &Request::Evacuate(terms)).await?;
        let mut show = Self {
            screen,
            watch: Watch::start(cluster),
            disaster: Disaster::new(&options.kill, &initiator, guests.len()),
            picture,
            happened: Vec::new(),
            started,
            limit: time_limit(options, guests),
            wan_before,
        };
        let flag = deadline.map(|it| format!(" --deadline {}s", it.as_secs())).unwrap_or_default();
        show.tell(0, format!("on {initiator}: lifeboat evacuate --from a --to b{flag}"))?;
        Ok(show)
    }

    /// Looks on until all is over, or takes too long; whether it is over.
    async fn look_on(&mut self, cluster: &mut Cluster, is_verbose: bool) -> anyhow::Result<bool> {
        let mut ticks = interval(SHOW_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut settled_since: Option<Instant> = None;
        loop {
            tokio::select! {
                (at, news) = self.watch.next() => {
                    let at_ms = self.milliseconds(at);
                    for text in self.picture.take(at_ms, news) {
                        self.tell(at_ms, text)?;
                    }
                }
                now = ticks.tick() => {
                    let at_ms = self.milliseconds(now);
                    self.picture.sample_shares(at_ms);
                    self.screen.show(at_ms, &self.picture, self.disaster.down(), is_verbose)?;
                }
            }
            let now = Instant::now();
            let at_ms = self.milliseconds(now);
            if self.picture.all_settled() {
                let since = *settled_since.get_or_insert(now);
                if self.picture.all_reported() || now - since >= REPORT_WITHIN {
                    return Ok(true);
                }
            } else {
                settled_since = None;
                if let Some(text) = self.disaster.act(at_ms, &self.picture, cluster)? {
                    self.tell(at_ms, text)?;
                }
            }
            if now - self.started > self.limit {
                return Ok(false);
            }
        }
    }

    fn milliseconds(&self, at: Instant) -> u64 {
        u64::try_from((at - self.started).as_millis()).unwrap_or(u64::MAX)
    }

    fn tell(&mut self, at_ms: u64, text: String) -> anyhow::Result<()> {
        self.screen.tell(at_ms, &text)?;
        self.happened.push(Happening { at_ms, text });
        Ok(())
    }

    /// Everything that was seen.
    fn record(self, wan_after: (u64, u64), verdict: Verdict) -> Record {
        let Picture { setting, vms, link, shares, .. } = self.picture;
        let wan_sent_bytes = wan_after.0.saturating_sub(self.wan_before.0);
        Record {
            measures: measured(&vms, setting.capacity_bytes_per_sec, wan_sent_bytes),
            setting,
            vms,
            link,
            shares,
            events: self.happened,
            kill: self.disaster.into_record(),
            wan_sent_bytes,
            wan_returned_bytes: wan_after.1.saturating_sub(self.wan_before.1),
            verdict,
        }
    }
}

/// Bytes that have left on the WAN, from a to b and back.
async fn forwarded(cluster: &Cluster) -> anyhow::Result<(u64, u64)> {
    let stats: wan::protocol::Stats = cluster.ask_wan(&wan::protocol::Request::Stats).await?;
    Ok((watch::forwarded(&stats, "a"), watch::forwarded(&stats, "b")))
}

//! The hosts with their watchdogs, and the timed lines that tell what happens to them.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, SystemTime},
};

use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};

use super::{
    events::{self, Event, Story},
    watchdog::Watchdog,
};
use crate::{
    cluster::{Cluster, Layout, Ownership, WATCHDOG_SOCKET},
    screen::Screen,
    units::format_duration,
};

const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(super) struct Stage {
    /// Each ends when it has reset its host. Dropped first, since it holds the IDs of the cluster's processes.
    watchdogs: JoinSet<(String, Duration)>,
    watchdog_of: BTreeMap<String, AbortHandle>,
    cluster: Cluster,
    /// Of site b.
    events: UnboundedReceiver<Event>,
    story: Story,
    _followers: JoinSet<anyhow::Result<()>>,
    screen: Screen,
    started: Instant,
}

impl Stage {
    pub(super) async fn start(
        layout: Layout,
        lease: Duration,
        announcement: &str,
        is_verbose: bool,
    ) -> anyhow::Result<Self> {
        let screen = Screen::Plain { told: None };
        screen.say(announcement)?;
        let mut devices = Vec::new();
        for (name, _) in &layout.hosts {
            let directory = layout.directory.join(name);
            fs::create_dir_all(&directory)?;
            devices.push((name.clone(), Watchdog::bind(&directory.join(WATCHDOG_SOCKET))?));
        }
        let cluster = Cluster::start_with(layout, Ownership::Failover { lease }).await?;
        let (mut watchdogs, mut watchdog_of) = (JoinSet::new(), BTreeMap::new());
        for (name, device) in devices {
            let (host, reset) = (name.clone(), cluster.host(&name)?.reset_line());
            let task = watchdogs.spawn(async move {
                let timeout = device.expired().await;
                reset();
                (host, timeout)
            });
            watchdog_of.insert(name, task);
        }
        let ((sender, events), mut followers) = (unbounded_channel(), JoinSet::new());
        for host in cluster.hosts().iter().filter(|it| it.site == "b") {
            followers.spawn(events::follow(host.name.clone(), host.socket(), sender.clone()));
        }
        let (started, story) = (Instant::now(), Story::new(is_verbose));
        Ok(Self {
            watchdogs,
            watchdog_of,
            cluster,
            events,
            story,
            _followers: followers,
            screen,
            started,
        })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(super) fn into_cluster(self) -> Cluster {
        self.cluster
    }

    pub(super) fn say(&self, text: &str) -> anyhow::Result<()> {
        self.screen.say(text)
    }

    /// Prints a line with the time since the hosts came up.
    pub(super) fn tell(&self, text: &str) -> anyhow::Result<()> {
        self.screen.tell(u64::try_from(self.started.elapsed().as_millis())?, text)
    }

    /// Waits until the next look is due, and prints what has happened meanwhile.
    pub(super) async fn pause(&mut self) -> anyhow::Result<()> {
        sleep(LOOK_EVERY).await;
        while let Ok(event) = self.events.try_recv() {
            self.story.line(event).map_or(Ok(()), |line| self.tell(&line))?;
        }
        while let Some(ended) = self.watchdogs.try_join_next() {
            // The others have lost power with their hosts.
            let Ok((host, timeout)) = ended else { continue };
            self.cluster.kill_host(&host)?;
            self.tell(&format!(
                "*** the watchdog of {host} got no keepalive for {}, and has killed the host ***",
                format_duration(timeout)
            ))?;
        }
        Ok(())
    }

    /// Kills every process of the site's hosts, and the link to them.
    pub(super) fn power_off(&mut self, site: &str) -> anyhow::Result<()> {
        self.story.site_is_lost(SystemTime::now());
        let hosts = self.cluster.hosts().iter().filter(|it| it.site == site);
        for name in Vec::from_iter(hosts.map(|it| it.name.clone())) {
            // A guard that outlived its watchdog would withdraw from its leases.
            self.cluster.kill_host(&name)?;
            self.watchdog_of[&name].abort();
        }
        // The emulator accepts connections for dead hosts too, which a recovery takes for a sign of power.
        self.cluster.kill_wan();
        Ok(())
    }
}

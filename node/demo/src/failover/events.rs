//! Follows the event logs of the daemons, and chooses the events that tell the story.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::sync::mpsc::UnboundedSender;

use crate::{
    api::{EventInfo, Request, compat},
    control::{ControlClient, Reply},
};

pub(super) struct Event {
    host: String,
    at: SystemTime,
    text: String,
}

/// Which events are printed.
pub(super) struct Story {
    is_verbose: bool,
    lost_at: Option<SystemTime>,
    /// How often each host has logged each text.
    counts: BTreeMap<String, BTreeMap<String, usize>>,
}

impl Story {
    pub(super) fn new(is_verbose: bool) -> Self {
        Self { is_verbose, lost_at: None, counts: BTreeMap::new() }
    }

    pub(super) fn site_is_lost(&mut self, at: SystemTime) {
        self.lost_at = Some(at);
    }

    /// Until the site is lost, only problems get a line, because the demo tells of its own commands. It also tells
    /// of each recovered VM. An event that several hosts log gets one line.
    pub(super) fn line(&mut self, Event { host, at, text }: Event) -> Option<String> {
        if self.is_verbose {
            return Some(format!("{host}: {text}"));
        }
        let problem = compat::problem(&text);
        let is_wanted = problem.code_name().is_some() || self.lost_at.is_some_and(|it| at > it);
        let counts = self.counts.entry(text.clone()).or_default();
        let printed = counts.values().copied().max().unwrap_or(0);
        let count = counts.entry(host).or_default();
        *count += 1;
        (is_wanted && problem.code_name() != Some("vm-recovered") && *count > printed)
            .then(|| format!("site b: {text}"))
    }
}

/// Sends the host's events from now on, until the daemon ends.
pub(super) fn follow(
    host: String,
    socket: PathBuf,
    sender: UnboundedSender<Event>,
) -> impl Future<Output = anyhow::Result<()>> {
    let since = SystemTime::now();
    async move {
        let mut client = ControlClient::connect(&socket).await?;
        client.request(&Request::Events { follow: true }).await?;
        while let Reply::More(event) = client.next().await? {
            let EventInfo { unix_seconds, milliseconds, text, .. } = serde_json::from_value(event)?;
            let at = Duration::from_secs(unix_seconds) + Duration::from_millis(milliseconds.into());
            if UNIX_EPOCH + at >= since {
                sender.send(Event { host: host.clone(), at: UNIX_EPOCH + at, text })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_has_one_line_and_the_set_up_has_none() {
        let (unreachable, at) =
            ("a1 is unreachable [host-unreachable]", |it| UNIX_EPOCH + Duration::from_secs(it));
        let log = [
            ("b1", 1, "root on a1 set failover.vms.9afcd44d"),
            ("b1", 2, unreachable),
            ("b2", 2, unreachable),
            ("b2", 3, "a1 is alive"),
            ("b2", 5, unreachable),
            ("b1", 5, unreachable),
            ("b1", 6, "failover begins"),
            ("b1", 7, "db was recovered [vm-recovered]"),
        ];
        let lines = |is_verbose| {
            let mut story = Story::new(is_verbose);
            story.site_is_lost(at(4));
            Vec::from_iter(log.iter().filter_map(|(host, second, text)| {
                story.line(Event { host: (*host).into(), at: at(*second), text: (*text).into() })
            }))
        };
        let expect = [unreachable, unreachable, "failover begins"];
        assert_eq!(lines(false), expect.map(|it| format!("site b: {it}")));
        assert_eq!(lines(true).len(), log.len());
    }
}

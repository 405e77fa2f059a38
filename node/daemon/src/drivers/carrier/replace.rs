//! A carrier that was started with another configuration than this daemon's: said, and replaced as soon
//! as that costs nothing.
//!
//! The carrier outlives the daemon, so what is changed between two daemons in what the carrier was started
//! with is not in force. It is ended only while it has no move and none is about to begin here; the
//! [supervisor](super::supervisor::Supervisor) starts the next one. A carrier from before an upgrade is
//! replaced in the same way.

use std::{collections::BTreeMap, fs};

use lifeboat_carrier::Status;
use lifeboat_protocol::Node;
use lifeboat_protocol::output::NoticeKind;
use tracing::warn;

use super::{CarrierLink, Event, process, supervisor::is_open};
use crate::config::Config;
use crate::problem;

/// The state of one carrier process.
#[derive(Default)]
pub(super) struct Replacement {
    /// How its settings differ from the configuration, if they do.
    differs: Option<String>,
    /// Whether it was told to exit.
    replaced: bool,
}

impl Replacement {
    pub(super) fn differences(&self) -> Option<&str> {
        self.differs.as_deref()
    }

    /// Notes that the carrier is gone. Returns whether it was told to exit.
    pub(super) fn carrier_lost(&mut self) -> bool {
        self.differs = None;
        self.replaced
    }

    /// Compares what the carrier says that it was started with.
    pub(super) fn watch(
        &mut self,
        config: &Config,
        link: &CarrierLink,
        status: &Status,
        node: &Node,
        events: &mut Vec<Event>,
    ) {
        let mut wanted = process::settings(config);
        wanted.insert(KEY.to_owned(), config.own_node().peer.to_string());
        let differs = differences(&wanted, status);
        if differs != self.differs {
            if let Some(why) = &differs {
                let text = problem!(
                    CarrierOutdated,
                    "the local carrier has an outdated configuration and is replaced once \
                     idle: {why}; see `lifeboat status`"
                );
                events.push(Event::Notice(NoticeKind::Failed, text.into()));
            }
            self.differs = differs;
        }
        // With another key it cannot serve the migrations in the journal, which would then never end.
        let has_migrations =
            node.departures().all().next().is_some() || node.arrivals().all().next().is_some();
        let works = status.moves.iter().any(|one| is_open(one.state))
            || has_migrations && status.peer_id == wanted[KEY];
        let process = link.client().ok().and_then(|client| client.process());
        let outdated = self.differs.is_some() || process.is_some_and(predates_upgrade);
        if !outdated || works || self.replaced {
            return;
        }
        self.replaced = true;
        events.push(Event::Notice(NoticeKind::Member, "replacing the idle carrier".to_owned()));
        let socket = config.carrier_socket();
        tokio::spawn(async move {
            if let Err(reason) = process::end(&socket).await {
                warn!(reason, "the carrier could not be replaced");
            }
        });
    }
}

/// Whether the program file of a process has been replaced or removed, while this daemon's has not.
fn predates_upgrade(process: i32) -> bool {
    let is_deleted = |link: &str| {
        fs::read_link(link).is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
    };
    is_deleted(&format!("/proc/{process}/exe")) && !is_deleted("/proc/self/exe")
}

/// The name of the one setting that a carrier reads from its key.
const KEY: &str = "peer";

/// In what a carrier was started otherwise, in words; `None` if in nothing, or if it does not tell.
fn differences(wanted: &BTreeMap<String, String>, status: &Status) -> Option<String> {
    if status.settings.is_empty() {
        return None;
    }
    let mut found = status.settings.clone();
    found.insert(KEY.to_owned(), status.peer_id.clone());
    let other = wanted.iter().filter(|(name, value)| found.get(*name) != Some(value));
    let words = other.map(|(name, value)| match found.get(name) {
        Some(found) => format!("{name} is {found} there, and {value} is configured"),
        None => format!("{name} is configured as {value}"),
    });
    let words: Vec<String> = words.collect();
    (!words.is_empty()).then(|| words.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_is_named() {
        let map = |all: &[(&str, &str)]| -> BTreeMap<String, String> {
            all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let wanted = map(&[("listen", "[::]:2"), ("peer", "12D")]);
        let status = |settings: &[(&str, &str)]| Status {
            peer_id: "12D".to_owned(),
            settings: map(settings),
            ..Status::default()
        };
        assert_eq!(differences(&wanted, &status(&[])), None, "one that does not tell");
        assert_eq!(differences(&wanted, &status(&[("listen", "[::]:2")])), None);
        let found = differences(&wanted, &status(&[("listen", "[::]:1")]));
        assert_eq!(found.as_deref(), Some("listen is [::]:1 there, and [::]:2 is configured"));
    }
}

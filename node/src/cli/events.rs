//! `lifeboat events`: what happened, as the host asked has seen it.

use std::time::{Duration, UNIX_EPOCH};

use lifeboat_protocol::problem;

use super::args::EventsArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{print, print_json_line};
use crate::api::{EventInfo, Request, Status};
use crate::render::problems::with_code;
use crate::render::words::moment;

/// Asks and prints, line by line.
pub(super) async fn run(daemon: &Daemon, args: &EventsArgs) -> Result<(), Failure> {
    // A daemon that stands still shows here: the next event may be long in coming.
    let _: Status = daemon.ask(&Request::Status).await?;
    let mut events = daemon.stream(&Request::Events { follow: args.follow }).await?;
    while let Some(event) = events.next::<EventInfo>().await? {
        if !args.kind.is_empty() && !args.kind.contains(&event.kind) {
            continue;
        }
        if args.client.json {
            print_json_line(&with_code(&event))?;
        } else {
            print(&line(&event))?;
        }
    }
    if args.follow {
        return Err(Failure::NotDone(problem!(
            DaemonDown,
            "the daemon on this host is stopping; run `lifeboat events --follow` on \
             another host, or here after it restarts"
        )));
    }
    Ok(())
}

fn line(event: &EventInfo) -> String {
    let since = Duration::from_secs(event.unix_seconds)
        .saturating_add(Duration::from_millis(event.milliseconds.into()));
    let time = UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH);
    format!("{} {:<10} {}", moment(time), event.kind, event.text.replace('\n', "; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_event_is_one_line() {
        let event = EventInfo {
            unix_seconds: 1_700_000_000,
            milliseconds: 7,
            kind: "alarm".to_owned(),
            vm: None,
            evacuation: None,
            text: "the disk is full\nfree some".to_owned(),
        };
        assert_eq!(line(&event), "2023-11-14T22:13:20.007Z alarm      the disk is full; free some");
    }
}

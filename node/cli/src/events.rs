//! `lifeboat events`: what happened, as the host asked has seen it.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use super::args::EventsArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{print, print_json_line};
use crate::api::{EventInfo, Request, Status, VmInfo, recovered::FullEvent};
use crate::problem;
use crate::render::problems::with_code;
use crate::render::words::moment;

/// Asks and prints, line by line.
pub(super) async fn run(daemon: &Daemon, args: &EventsArgs) -> Result<(), Failure> {
    // A daemon that stands still shows here: the next event may be long in coming.
    let _: Status = daemon.ask(&Request::Status).await?;
    let mut events = daemon.stream(&Request::Events { follow: args.follow }).await?;
    let mut names = Names::default();
    while let Some(FullEvent { event, recovery, command }) = events.next().await? {
        if !args.kind.is_empty() && !args.kind.contains(&event.kind) {
            continue;
        }
        if args.client.json {
            let mut value = json(&event, names.of(daemon, &event).await);
            if let Some(recovery) = recovery {
                value["recovery"] = serde_json::json!(recovery);
            }
            if let Some(command) = command {
                value["command"] = serde_json::json!(command);
            }
            print_json_line(&value)?;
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

/// VM names by id, since events carry only the id. `None`: no host listed that VM.
#[derive(Default)]
struct Names(BTreeMap<String, Option<String>>);

impl Names {
    async fn of(&mut self, daemon: &Daemon, event: &EventInfo) -> Option<&str> {
        let id = event.vm.as_ref()?;
        if !self.0.contains_key(id) {
            // The event is worth printing without a name.
            let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await.ok()?;
            self.0.extend(vms.into_iter().map(|vm| (vm.id, Some(vm.name))));
        }
        self.0.entry(id.clone()).or_default().as_deref()
    }
}

/// The event, with the keys that it shares with `evacuate --json`.
fn json(event: &EventInfo, vm_name: Option<&str>) -> Value {
    let mut value = with_code(event);
    value["time"] = time(event).into();
    value["vm_id"] = event.vm.as_deref().into();
    value["vm_name"] = vm_name.into();
    value
}

fn line(event: &EventInfo) -> String {
    format!("{} {:<10} {}", time(event), event.kind, event.text.replace('\n', "; "))
}

fn time(event: &EventInfo) -> String {
    let since = Duration::from_secs(event.unix_seconds)
        .saturating_add(Duration::from_millis(event.milliseconds.into()));
    moment(UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH))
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
        assert_eq!(json(&event, None)["time"], "2023-11-14T22:13:20.007Z");
    }
}

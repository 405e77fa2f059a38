//! Showing progress: bars on a terminal, a line per change elsewhere, JSON for programs.

use std::time::SystemTime;

use serde_json::json;

use super::failure::Failure;
use super::output::{can_redraw, is_verbose, print, print_json_line, remark};
use super::tracker::Change;
use crate::api::Report;
use crate::render::{bars::Bars, present::some_names, problems::with_code, words::moment};

/// How progress is shown.
pub(super) enum Display {
    /// A line with a time per change.
    Lines,
    /// A JSON value per change.
    Json,
    /// Bars that are drawn anew, and lines above them.
    Bars(Bars),
}

impl Display {
    /// The way that suits stdout.
    pub(super) fn new(json: bool) -> Self {
        match (json, can_redraw()) {
            (true, _) => Self::Json,
            (false, true) => Self::Bars(Bars::default()),
            (false, false) => Self::Lines,
        }
    }

    /// Says what has changed. Only JSON has a line for each of the VMs that one cause blocks.
    pub(super) fn changes(&self, all: Vec<Change>) -> Result<(), Failure> {
        let all = if matches!(self, Self::Json) { all } else { merged(all) };
        all.iter().try_for_each(|it| self.change(it))
    }

    fn change(&self, change: &Change) -> Result<(), Failure> {
        let now = moment(SystemTime::now());
        match self {
            Self::Json => {
                // The same top-level keys as in `events --json`.
                let change = with_code(change);
                let (id, name) = (&change["vm_id"], &change["vm"]);
                print_json_line(
                    &json!({ "time": now, "vm_id": id, "vm_name": name, "change": change }),
                )
            }
            _ if change.is_detail && !is_verbose() => Ok(()),
            Self::Lines => print(&format!("{now} {}", change.text)),
            Self::Bars(bars) => {
                bars.println(&format!("{now} {}", change.text)).map_err(Failure::Output)
            }
        }
    }

    /// Shows how far everything is.
    pub(super) fn progress(&mut self, report: &Report) {
        if let Self::Bars(bars) = self {
            bars.show(report);
        }
    }

    /// Says something about the watching itself.
    pub(super) fn remark(&self, text: &str) -> Result<(), Failure> {
        match self {
            Self::Bars(bars) => bars.println(text).map_err(Failure::Output),
            Self::Lines | Self::Json => {
                remark(text);
                Ok(())
            }
        }
    }

    /// Takes away what may be wrong by now.
    pub(super) fn no_news(&mut self) {
        if let Self::Bars(bars) = self {
            bars.no_news();
        }
    }

    /// Takes away what was only for the time being.
    pub(super) fn close(&mut self) {
        if let Self::Bars(bars) = self {
            bars.close();
        }
    }
}

/// One change for the VMs of which the same is said.
fn merged(all: Vec<Change>) -> Vec<Change> {
    let mut groups: Vec<(Change, Vec<String>)> = Vec::new();
    for one in all {
        let name = one.vm.clone();
        let is_alike = |it: &Change| it.predicate.is_some() && it.predicate == one.predicate;
        match groups.iter_mut().find(|it| is_alike(&it.0)) {
            Some((_, names)) => names.extend(name),
            None => groups.push((one, Vec::from_iter(name))),
        }
    }
    let change = |(first, names): (Change, Vec<String>)| match &first.predicate {
        Some(said) => Change { text: format!("{} {said}", some_names(&names, false)), ..first },
        None => first,
    };
    groups.into_iter().map(change).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{
        api::{VmInfo, samples},
        tracker::Tracker,
    };

    #[test]
    fn vms_that_one_cause_blocks_share_a_line() {
        let blocked = |(name, why): (&str, &str)| VmInfo {
            reasons: vec![why.into()],
            ..samples::vm(name, "a1", "queued")
        };
        let waiting = [("app", "no memory"), ("db", "a device"), ("web", "no memory")].map(blocked);
        let report = Report { waiting: waiting.into(), arrived: Vec::new(), ..samples::report() };
        let (changes, _) = Tracker::default().take(Instant::now(), &report);
        assert_eq!(
            Vec::from_iter(merged(changes).into_iter().map(|it| it.text)),
            ["app, web cannot leave a1 now: no memory", "db cannot leave a1 now: a device"]
        );
    }
}

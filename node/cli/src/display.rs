//! Showing progress: bars on a terminal, a line per change elsewhere, JSON for programs.

use std::time::SystemTime;

use serde_json::json;

use super::failure::Failure;
use super::output::{can_redraw, is_verbose, print, print_json_line, remark};
use super::tracker::Change;
use crate::api::Report;
use crate::render::{bars::Bars, problems::with_code, words::moment};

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

    /// Says that something changed.
    pub(super) fn change(&self, change: &Change) -> Result<(), Failure> {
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

//! The report's part about what has happened to arrived VMs besides: failed restarts, and disks that have stayed on
//! storage that may fail with the source site.

use std::fmt::Write as _;

use crate::{
    api::{at_risk::AtRisk, savings::FullReport, steering::SteeringRequest},
    connect::{Daemon, optional},
};

/// Asks the hosts of the arrived VMs. If the daemon cannot, all those VMs count as unknown.
pub(crate) async fn add_to(full: &mut FullReport, daemon: &Daemon) {
    let request = SteeringRequest::DisksAtRisk { id: full.report.evacuation.id.clone() };
    full.at_risk = Some(daemon.ask(&request).await.unwrap_or_else(|_| AtRisk {
        disks_unknown_for: full.report.arrived.iter().map(|it| it.name.clone()).collect(),
        ..AtRisk::default()
    }));
    let request = SteeringRequest::FailedRestarts { id: full.report.evacuation.id.clone() };
    full.failed_restarts = optional("the failed restarts", daemon.ask(&request).await);
}

/// Empty, or paragraphs that each begin with an empty line.
pub(super) fn section(full: &FullReport) -> String {
    let mut out = String::new();
    if !full.failed_restarts.is_empty() {
        out.push_str("\n\nFAILED RESTARTS");
        for one in &full.failed_restarts {
            let _ = write!(out, "\n{}", one.warning());
        }
    }
    let Some(AtRisk { disks_at_risk, disks_unknown_for }) = &full.at_risk else { return out };
    if !disks_at_risk.is_empty() {
        out.push_str("\n\nDISKS NOT COPIED");
        for one in disks_at_risk {
            let _ = write!(out, "\n{}", one.warning());
        }
    }
    if !disks_unknown_for.is_empty() {
        let _ = write!(
            out,
            "\n\nIt is unknown whether disks of {} have stayed on shared storage: their hosts are \
             unreachable, or run an earlier release.",
            disks_unknown_for.join(", ")
        );
    }
    out
}

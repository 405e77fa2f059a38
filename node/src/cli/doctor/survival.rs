//! What `doctor` says about whether the VMs would survive.

use std::time::Duration;

use lifeboat_protocol::problem;

use crate::{
    api::survival::{Level, Survival},
    cli::{connect::Daemon, failure::Failure, replicas::overview},
    render::words::vms,
};

const WITHIN: Duration = Duration::from_secs(300);

/// `None` if the daemon gives none.
pub(super) async fn take(daemon: &Daemon) -> Option<Survival> {
    overview::survival(daemon, WITHIN, true).await.ok()
}

/// Fails if a protected VM of these sites or hosts, by default of any, could not be recovered.
pub(super) fn check(survival: Option<&Survival>, from: &[String]) -> Result<(), Failure> {
    let all = survival.iter().flat_map(|it| &it.vms);
    let chosen =
        all.filter(|vm| from.is_empty() || from.contains(&vm.site) || from.contains(&vm.host));
    match chosen.filter(|vm| vm.site_loss.level == Level::Bad).count() {
        0 => Ok(()),
        count => Err(Failure::NotDone(problem!(
            NotRecoverable,
            "{} would not survive the loss of a site; take the steps under SURVIVAL, and run `lifeboat doctor` again",
            vms(count)
        ))),
    }
}

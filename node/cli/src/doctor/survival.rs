//! What `doctor` says about whether the VMs would survive.

use std::time::Duration;

use crate::{
    api::compat::is_unknown_op,
    api::present::Present,
    api::survival::{Level, Survival},
    connect::Daemon,
    failure::Failure,
    problem,
    problem::Problem,
    render::words::vms,
    replicas::overview,
};

const WITHIN: Duration = Duration::from_secs(300);

/// The verdict is `Ok(None)` from a daemon of an earlier release.
pub(super) async fn take(daemon: &Daemon) -> (Option<Present>, Result<Option<Survival>, Problem>) {
    let (present, verdict) = overview::present_and_verdict(daemon, WITHIN, true).await;
    let verdict = match verdict {
        Err(Failure::Refused(why)) if is_unknown_op(&why) => Ok(None),
        answer => answer.map(Some).map_err(|why| why.problem()),
    };
    (present, verdict)
}

/// The verdict for people, or why there is none.
pub(super) fn section(taken: &Result<Option<Survival>, Problem>) -> String {
    let verdict = taken.iter().flatten().map(|it| crate::render::survival::section(it, true));
    missing(taken).unwrap_or_else(|| verdict.collect())
}

/// Why there is no verdict.
pub(super) fn missing(taken: &Result<Option<Survival>, Problem>) -> Option<String> {
    let why = match taken {
        Ok(Some(it)) if !it.evacuating => return None,
        Ok(Some(_)) => "an evacuation is active",
        Ok(None) => "the daemon is of an earlier release",
        Err(_) => "the daemon gives no verdict",
    };
    Some(format!("Whether the VMs would survive was not checked, because {why}."))
}

/// Fails without a verdict, or if a protected VM of these sites or hosts, by default of any, could not be recovered.
pub(super) fn check(
    taken: &Result<Option<Survival>, Problem>,
    from: &[String],
) -> Result<(), Failure> {
    let survival = taken.as_ref().map_err(|why| {
        let why = &why.text;
        Failure::NotDone(problem!(
            VmUnchecked,
            "there is no verdict on survival ({why}); run `lifeboat doctor` again"
        ))
    })?;
    let all = survival.iter().flat_map(|it| &it.vms);
    let chosen =
        all.filter(|vm| from.is_empty() || from.contains(&vm.site) || from.contains(&vm.host));
    match chosen.filter(|vm| vm.site_loss.level == Level::Bad).count() {
        0 => Ok(()),
        count => Err(Failure::NotDone(problem!(
            NotRecoverable,
            "{} may not survive the loss of a site; take the steps above, and run `lifeboat doctor` again",
            vms(count)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_verdict_is_said_and_fails_unless_none_can_be_expected() {
        let evacuating = Survival { evacuating: true, ..Survival::default() };
        for (taken, fails) in
            [(Err(Problem::other("late")), true), (Ok(None), false), (Ok(Some(evacuating)), false)]
        {
            assert!(section(&taken).contains("was not checked"));
            assert_eq!(check(&taken, &[]).is_err(), fails);
        }
    }
}

//! What `doctor` says about unattended failover and the fence agents.

use lifeboat_protocol::codes::Code;

use crate::{
    api::{
        compat::is_unknown_op,
        failover::{FailoverRequest, Failovers},
    },
    connect::Daemon,
    failover::PATIENCE,
    failure::Failure,
    problem,
    problem::Problem,
};

/// `Ok(None)` from a daemon of an earlier release.
type Taken = Result<Option<Failovers>, Problem>;

pub(super) async fn take(daemon: &Daemon) -> Taken {
    let request = FailoverRequest::Failover { tests_agents: true, always: false };
    match daemon.call(&request, PATIENCE).await {
        Err(Failure::Refused(why)) if is_unknown_op(&why) => Ok(None),
        answer => answer.map(Some).map_err(|why| why.problem()),
    }
}

/// Empty in a cluster without failover or fence agents.
pub(super) fn section(taken: &Taken) -> String {
    let is_used = |it: &&Failovers| {
        it.arbiter.is_some()
            || !it.vms.is_empty()
            || it.hosts.iter().any(|it| !it.fences.is_empty() || !it.problems.is_empty())
    };
    taken
        .iter()
        .flatten()
        .filter(is_used)
        .map(|it| crate::render::failover::section(it, true))
        .collect()
}

/// Fails if a VM would not fail over as it should, or a fence agent does not work.
pub(super) fn check(taken: &Taken) -> Result<(), Failure> {
    let state = taken.as_ref().map_err(|why| {
        let why = &why.text;
        Failure::NotDone(problem!(
            VmUnchecked,
            "failover was not checked ({why}); run `lifeboat doctor` again"
        ))
    })?;
    let Some(state) = state else { return Ok(()) };
    let of_vms = state.vms.iter().filter(|it| it.state.needs_attention() && !it.report_only);
    let of_vms = of_vms.filter_map(|it| Some(it.problem.as_ref()?.about(&it.name)));
    let of_agents = state.hosts.iter().flat_map(|it| it.problems.clone());
    let mut all = of_agents.filter(|it| it.code == Code::FenceFailed).chain(of_vms);
    all.next().map_or(Ok(()), |first| Err(Failure::NotDone(first.legible())))
}

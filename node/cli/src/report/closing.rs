//! The last sentences about an evacuation or a restore: where its VMs are, and what comes next.

use std::collections::BTreeSet;

use crate::{
    api::{Arrived, Request, VmInfo, peer_data::FullStatus, savings::FullReport},
    connect::Daemon,
    legible,
    render::words::{self, listed, place, time},
};

/// The cluster as it is now, which may be long after the evacuation.
pub(crate) struct Now {
    status: Option<FullStatus>,
    vms: Option<Vec<VmInfo>>,
}

impl Now {
    /// What the daemon does not tell is left out of the sentences.
    pub(crate) async fn ask(daemon: &Daemon) -> Self {
        let (status, vms) = tokio::join!(daemon.ask(&Request::Status), daemon.ask(&Request::Vms));
        Self { status: status.ok(), vms: vms.ok() }
    }

    /// Whether the evacuation has a selection of VMs, and so drains no host.
    pub(crate) fn is_partial(&self, id: &str) -> bool {
        self.status.as_ref().is_some_and(|it| it.peers.selections.contains_key(id))
    }

    /// Just after an arrival, the destination's list may be older than the report, so only another host's counts.
    fn may_have_moved_on(&self, vm: &Arrived) -> bool {
        let Some(all) = &self.vms else { return true };
        let listings = || all.iter().filter(|it| it.id == vm.id && it.heard);
        let elsewhere = || listings().filter(|it| it.host != vm.to && it.state == "resting");
        elsewhere().any(|it| it.run_state != "shut_off")
            || elsewhere().next().is_some() && listings().all(|it| it.host != vm.to)
    }

    /// Whether `restore` without an ID would choose another evacuation.
    fn has_later_than(&self, id: &str) -> bool {
        let mut all = self.status.iter().flat_map(|it| &it.status.evacuations);
        all.any(|it| *it.id > *id && it.vms_arrived > 0)
    }
}

/// For one that has ended. Empty if no VM has arrived and no host has switched off.
pub(crate) fn closing(full: &FullReport, now: &Now) -> Vec<String> {
    let sources = &full.report.evacuation.sources;
    let off = now.status.iter().flat_map(|it| &it.peers.outage.switched_off);
    let off = BTreeSet::from_iter(off.filter(|it| sources.contains(it)).map(String::as_str));
    let off = match (listed(&off), off.len()) {
        (_, 0) => None,
        (host, 1) => Some(format!(
            "{host} has switched itself off to save the battery. Switch it on when the power is back."
        )),
        (hosts, _) => Some(format!(
            "{hosts} have switched themselves off to save the battery. Switch them on when the power is back."
        )),
    };
    let all = [off, arrivals(full, now), misplaced(full)];
    all.into_iter().flatten().map(|it| legible::name(&it)).collect()
}

fn misplaced(full: &FullReport) -> Option<String> {
    let all = full.restore.iter().flat_map(|it| &it.misplaced);
    let names = all.map(|it| format!("{} (on {}, not {})", it.name, it.from, it.to));
    let names = names.reduce(|all, one| all + ", " + &one)?;
    Some(format!(
        "These VMs are on another host of their site, because their own could not take them: {names}. \
         If one had been recovered, its old disks stay on its own host, and `lifeboat kept` does not list them."
    ))
}

fn arrivals(full: &FullReport, now: &Now) -> Option<String> {
    let (arrived, one) = (&full.report.arrived, &full.report.evacuation);
    let number = |one, many| if arrived.len() == 1 { one } else { many };
    let subject = match &arrived[..] {
        [] => return None,
        [only] => only.name.clone(),
        all => words::vms(all.len()),
    };
    let hosts = now.status.as_ref().map_or(&[][..], |it| &it.status.hosts);
    let place = place(&arrived.iter().map(|it| &*it.to).collect(), hosts);
    let is_restored = full.restore.as_ref().is_some_and(|it| it.failure.is_none());
    let is_certain = (one.state == "done" || is_restored)
        && one.ended.is_empty()
        && one.fallen.is_empty()
        && full.report.doubles.is_empty()
        && is_restored == full.restore.is_some()
        && !arrived.iter().any(|it| now.may_have_moved_on(it));
    let pause = pause(full).map(|it| format!(", and {} {it}", number("was", "were")));
    let pause = pause.unwrap_or_default();
    if !is_certain {
        return Some(format!(
            "{subject} arrived {place}{pause}. `lifeboat status` shows where each VM is now."
        ));
    }
    let is = number("is", "are");
    if is_restored {
        return Some(format!("{subject} {is} home again {place}{pause}."));
    }
    let verb = if arrived.iter().all(|it| it.ran) { number("runs", "run") } else { is };
    let id = if now.has_later_than(&one.id) { format!(" {}", one.id) } else { String::new() };
    Some(format!(
        "{subject} {verb} {place}{pause}. To move {} back, run `lifeboat restore{id}`.",
        number("it", "them")
    ))
}

/// `None` unless it is known for every VM that ran.
fn pause(FullReport { report, restarted, .. }: &FullReport) -> Option<String> {
    let ran = report.arrived.iter().filter(|it| it.ran);
    let longest = ran.map(|it| it.downtime_ms).collect::<Option<Vec<_>>>()?.into_iter().max()?;
    let how = if restarted.is_empty() { "paused" } else { "down" };
    let bound = if report.arrived.len() == 1 { "" } else { "up to " };
    Some(format!("{how} for {bound}{}", time(longest)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::{
        EvacuationInfo, Report, Status, samples, savings::Restarted, steering::Restored,
    };

    const STATUS: &str = "`lifeboat status` shows where each VM is now.";

    /// `change` alters the evacuation of web from a1 to b1, and the cluster after it.
    #[track_caller]
    fn check(
        change: impl FnOnce(&mut FullReport, &mut FullStatus, &mut Vec<VmInfo>),
        expect: &str,
    ) {
        let evacuation = EvacuationInfo {
            state: "done".into(),
            sources: vec!["a1".into(), "a2".into()],
            ..samples::evacuation()
        };
        let report =
            Report { evacuation, arrived: vec![samples::arrived("web")], ..samples::report() };
        let mut full = serde_json::from_value(json!(report)).unwrap();
        let hosts = ["a1", "a2", "b1", "b2"].map(|it| samples::host(it, &it[..1])).to_vec();
        let status = Status { hosts, evacuations: Vec::new(), ..samples::status() };
        let (mut status, mut vms) = (FullStatus { status, peers: Default::default() }, Vec::new());
        change(&mut full, &mut status, &mut vms);
        assert_eq!(
            closing(&full, &Now { status: Some(status), vms: Some(vms) }).join("\n"),
            expect
        );
    }

    fn add_db(full: &mut FullReport) {
        let db = Arrived { to: "b2".into(), downtime_ms: Some(400), ..samples::arrived("db") };
        full.report.arrived.push(db);
    }

    #[test]
    fn an_evacuation_says_where_its_vms_run_and_how_they_return() {
        let back = "To move it back, run `lifeboat restore`.";
        let runs = format!("web runs on b1, and was paused for 80ms. {back}");
        check(|_, _, _| (), &runs);
        check(
            |full, _, _| add_db(full),
            "2 VMs run at site b, and were paused for up to 400ms. To move them back, run `lifeboat restore`.",
        );
        check(|full, _, _| full.report.arrived[0].ran = false, &format!("web is on b1. {back}"));
        check(
            |full, _, _| full.report.arrived[0].downtime_ms = None,
            &format!("web runs on b1. {back}"),
        );
        check(
            |full, _, _| _ = full.restarted.insert("id of web".into(), Restarted { forced: None }),
            &runs.replace("paused", "down"),
        );
        let later = EvacuationInfo { id: "f".repeat(16), vms_arrived: 1, ..samples::evacuation() };
        check(
            |_, now, _| now.status.evacuations.push(later),
            &runs.replace("restore", "restore 68f3a2c100000007"),
        );
        check(
            |_, now, _| now.peers.outage.switched_off = ["a1", "a2", "c1"].map(String::from).into(),
            &format!(
                "a1 and a2 have switched themselves off to save the battery. Switch them on when the power is back.\n{runs}"
            ),
        );
        check(|full, _, _| full.report.arrived.clear(), "");
    }

    #[test]
    fn only_a_complete_restore_says_that_its_vms_are_home() {
        let restored = |failure| Some(Restored { failure, ..Restored::default() });
        check(
            |full, _, _| full.restore = restored(None),
            "web is home again on b1, and was paused for 80ms.",
        );
        check(
            |full, _, _| full.restore = restored(Some(crate::problem!(VmMissing, "db"))),
            &format!("web arrived on b1, and was paused for 80ms. {STATUS}"),
        );
    }

    #[test]
    fn a_vm_that_may_not_be_there_any_more_is_not_said_to_run_there() {
        let past = format!("web arrived on b1, and was paused for 80ms. {STATUS}");
        let web =
            |host, state| VmInfo { id: "id of web".into(), ..samples::vm("web", host, state) };
        check(|_, _, vms| vms.push(web("a1", "resting")), &past);
        check(|full, _, _| full.report.evacuation.state = "cancelled".into(), &past);
        check(|full, _, _| full.report.evacuation.ended.push(samples::moved("web")), &past);
        let fallen = samples::fallen("web", "unheard");
        check(|full, _, _| full.report.evacuation.fallen.push(fallen), &past);
        check(
            |_, _, vms| vms.push(web("a1", "committing")),
            "web runs on b1, and was paused for 80ms. To move it back, run `lifeboat restore`.",
        );
    }
}

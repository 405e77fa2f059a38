//! Waits for the replication rounds that `protect` has asked for.

use std::time::{Duration, Instant};

use lifeboat_protocol::codes::Code;

use super::request;
use crate::{
    api::replicas::{ReplicaInfo, ReplicaRequest, ReplicaState, Replicas},
    connect::Daemon,
    legible, problem,
    problem::Problem,
    render::{
        bars::Counter,
        replicas::{span, state_name},
        words::{short, size, vms},
    },
};

const ASK_EVERY: Duration = Duration::from_millis(500);
/// Outlasts the restart of a daemon.
const UNREPORTED_AT_MOST: Duration = Duration::from_secs(60);
/// A source that has just started, or a link that has just come back, lists the replica's host as unreachable.
const UNREACHABLE_AT_MOST: Duration = Duration::from_secs(5);
/// The interval between progress lines, without a terminal.
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Most VMs in one progress line.
const NAMED: usize = 3;

/// One VM's round.
struct Round {
    /// As last reported, or as it was when the round ended.
    info: ReplicaInfo,
    requested_at: Instant,
    reported_at: Instant,
    /// When the replica's host was last not said to be unreachable.
    reachable_at: Instant,
    end: Option<Result<(), Problem>>,
}

impl Round {
    fn new(info: ReplicaInfo, now: Instant) -> Self {
        Self { info, requested_at: now, reported_at: now, reachable_at: now, end: None }
    }

    /// `listed`: the replicas, or why they are unknown.
    fn update(&mut self, now: Instant, listed: Result<&[ReplicaInfo], &str>) {
        // Only the source knows whether the round is complete. A former one may still list the VM, with an older point.
        let is_newer = |age_s: u64| age_s < (now - self.requested_at).as_secs();
        let by_source = |one: &&ReplicaInfo| {
            one.id == self.info.id
                && one.state != ReplicaState::Detached
                && (one.host == self.info.host || one.age_s.is_some_and(is_newer))
        };
        if let Some(one) = listed.unwrap_or_default().iter().find(by_source) {
            (self.info, self.reported_at, self.end) = (one.clone(), now, end_of(one));
            if one.problem.as_ref().map(|it| it.code) != Some(Code::HostUnreachable) {
                self.reachable_at = now;
            } else if now - self.reachable_at < UNREACHABLE_AT_MOST {
                self.end.take_if(|end| end.is_err());
            }
        } else if now - self.reported_at >= UNREPORTED_AT_MOST {
            let ReplicaInfo { name, host, .. } = &self.info;
            let why = match listed {
                Ok(_) => format!("{host} is unreachable or no longer protects it"),
                Err(why) => why.to_owned(),
            };
            self.end = Some(Err(problem!(
                ReplicationFailed,
                "stopped waiting for {name}: {why}; see `lifeboat replicas`"
            )));
            self.info.state = ReplicaState::Detached;
        }
    }
}

fn end_of(one: &ReplicaInfo) -> Option<Result<(), Problem>> {
    if !one.requested && one.age_s.is_some() {
        let refusal = one.problem.as_ref().filter(|_| one.unbootable);
        let reword = |why: &str| format!("a recovery of {} would fail: {why}", one.name);
        return Some(refusal.map_or(Ok(()), |why| Err(why.reworded(reword))));
    }
    if one.paused {
        let name = &one.name;
        return Some(Err(problem!(
            ReplicationFailed,
            "{name} gets no recovery point while its replication is paused; add --resume"
        )));
    }
    let name = &one.name;
    let reword = |why: &str| {
        format!(
            "the replication of {name} failed: {why}; it stays protected, and the daemon retries"
        )
    };
    Some(Err(one.problem.as_ref()?.reworded(reword).or(Code::ReplicationFailed)))
}

/// Each replica's final state, and the problem if its round did not complete.
pub(super) async fn for_rounds(
    daemon: &Daemon,
    all: Vec<ReplicaInfo>,
) -> Vec<(ReplicaInfo, Result<(), Problem>)> {
    let mut next_line = Instant::now();
    let mut rounds: Vec<Round> = all.into_iter().map(|info| Round::new(info, next_line)).collect();
    let counter = Counter::default();
    while !rounds.is_empty() {
        let answer = request::<Replicas>(daemon, &ReplicaRequest::Replicas { local: false }).await;
        let (now, answer) = (Instant::now(), answer.map_err(|failure| failure.to_string()));
        for round in rounds.iter_mut().filter(|round| round.end.is_none()) {
            round.update(now, answer.as_ref().map(|it| &it.replicas[..]).map_err(String::as_str));
        }
        let Some(line) = progress(&rounds, now) else { break };
        if !counter.is_drawn() && now >= next_line {
            counter.remark(&line);
            next_line = now + LINE_EVERY;
        }
        counter.show(rounds.iter().filter(|it| it.end.is_some()).count(), rounds.len(), line);
        tokio::time::sleep(ASK_EVERY).await;
    }
    rounds.into_iter().filter_map(|round| Some((round.info, round.end?))).collect()
}

/// The last sentences after waiting for `all` VMs. `None` for a single one, whose own line says as much.
pub(super) fn closing(complete: usize, all: usize) -> Option<String> {
    let next = "To check that they can be recovered, run `lifeboat recover --test`.";
    let has = if complete == 1 { "has" } else { "have" };
    (all > 1).then(|| match complete == all {
        true => format!("All {} have a new recovery point. {next}", vms(all)),
        false => format!(
            "{complete} of {} {has} a new recovery point with all disks. `lifeboat status` shows what the others need.",
            vms(all)
        ),
    })
}

/// `None` once all rounds have ended.
fn progress(rounds: &[Round], now: Instant) -> Option<String> {
    let mut open: Vec<&Round> = rounds.iter().filter(|round| round.end.is_none()).collect();
    open.sort_by_key(|round| round.info.state != ReplicaState::Replicating);
    let each = open.iter().take(NAMED).map(|Round { info, reported_at, .. }| {
        let state = if *reported_at == now { state_name(info.state) } else { "not reported" };
        let time = info.time_left_s.map(|it| format!(", about {}", span(it))).unwrap_or_default();
        let left = info.pending_bytes.map(|bytes| format!(", {} left{time}", size(bytes)));
        format!("{} {state}{}", short(&legible::name(&info.name)), left.unwrap_or_default())
    });
    let each = each.collect::<Vec<_>>().join("; ");
    (!open.is_empty()).then(|| format!("Waiting for {} of {}: {each}", open.len(), rounds.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_vms_get_a_closing_sentence() {
        let all = "All 20 VMs have a new recovery point. To check that they can be recovered, run `lifeboat recover --test`.";
        let some = "1 of 2 VMs has a new recovery point with all disks. `lifeboat status` shows what the others need.";
        assert_eq!(
            [closing(20, 20), closing(1, 2), closing(1, 1)].each_ref().map(Option::as_deref),
            [Some(all), Some(some), None]
        );
    }

    #[test]
    fn a_round_fails_only_if_the_host_of_its_replica_stays_unreachable() {
        let problem = Some(problem!(HostUnreachable, "b1 is unreachable"));
        let listed = [ReplicaInfo { requested: true, problem, ..ReplicaInfo::default() }];
        let start = Instant::now();
        let mut round = Round::new(listed[0].clone(), start);
        round.update(start + UNREACHABLE_AT_MOST / 2, Ok(&listed));
        assert_eq!(round.end, None);
        round.update(start + UNREACHABLE_AT_MOST, Ok(&listed));
        assert!(round.end.unwrap().unwrap_err().text.contains("b1 is unreachable"));
    }

    #[test]
    fn the_report_of_another_host_counts_only_with_a_point_from_after_the_request() {
        let own = ReplicaInfo { host: "a2".into(), requested: true, ..ReplicaInfo::default() };
        let other = ReplicaInfo { host: "a1".into(), age_s: Some(4), ..ReplicaInfo::default() };
        let (start, listed) = (Instant::now(), [other, own.clone()]);
        let mut round = Round::new(own, start);
        round.update(start + Duration::from_secs(4), Ok(&listed));
        assert_eq!(round.end, None);
        round.update(start + Duration::from_secs(5), Ok(&listed));
        assert_eq!(round.end, Some(Ok(())));
    }

    #[test]
    fn a_vm_that_its_source_does_not_report_fails_after_a_while_and_never_succeeds() {
        let info = ReplicaInfo { requested: true, age_s: Some(9), ..ReplicaInfo::default() };
        let detached =
            [ReplicaInfo { requested: false, state: ReplicaState::Detached, ..info.clone() }];
        for listed in [Ok(&detached[..]), Ok(&[]), Err("no daemon answers")] {
            let (start, half) = (Instant::now(), UNREPORTED_AT_MOST / 2);
            let mut round = Round::new(info.clone(), start);
            round.update(start + half, Ok(std::slice::from_ref(&info)));
            round.update(start + half * 2, listed);
            assert_eq!(round.end, None);
            round.update(start + half * 3, listed);
            assert!(round.end.unwrap().unwrap_err().text.starts_with("stopped waiting"));
        }
    }
}

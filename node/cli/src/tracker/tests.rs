//! What is told of an evacuation while it is followed, and how that ends.

use super::*;
use crate::api::samples::{arrived, evacuation, fallen, gist, gone, late, moved, report, vm};

/// Reports that come a second apart.
struct Play {
    tracker: Tracker,
    now: Instant,
}

impl Play {
    fn new() -> Self {
        Self { tracker: Tracker::default(), now: Instant::now() }
    }

    fn take(&mut self, report: &Report) -> (Vec<String>, Verdict) {
        self.now += Duration::from_secs(1);
        let (changes, mut verdict) = self.tracker.take(self.now, report);
        if let Verdict::NotAll(problems) | Verdict::DoneWithout(problems) = &mut verdict {
            problems.iter_mut().for_each(|text| *text = gist(text));
        }
        (changes.iter().map(|change| gist(&change.text)).collect(), verdict)
    }

    /// The verdict once the same was heard for longer than anybody has patience.
    fn insist(&mut self, report: &Report) -> Verdict {
        self.insist_on(report, 10)
    }

    fn insist_on(&mut self, report: &Report, times: u32) -> Verdict {
        for _ in 0..times {
            assert_eq!(self.take(report).1, Verdict::GoesOn);
        }
        self.take(report).1
    }
}

fn active(waiting: Vec<VmInfo>) -> Report {
    let vms_left = u32::try_from(waiting.len()).unwrap();
    Report { evacuation: EvacuationInfo { vms_left, ..evacuation() }, waiting, ..report() }
}

fn done(arrived: Vec<crate::api::Arrived>) -> Report {
    let evacuation = EvacuationInfo { state: "done".to_owned(), ..evacuation() };
    Report { evacuation, arrived, ..report() }
}

#[test]
fn a_closed_destination_is_told_only_if_it_stays_closed() {
    let reasons = vec![problem!(NotAccepting, "a2: not accepting VMs").into()];
    let mut report = active(vec![VmInfo { reasons, ..vm("db", "b1", "queued") }]);
    let mut play = Play::new();
    let told = [100, REOPENED_WITHIN_MS, REOPENED_WITHIN_MS + 1].map(|age_ms| {
        report.evacuation.age_ms = age_ms;
        play.take(&report).0.len()
    });
    assert_eq!(told, [0, 1, 0]);
}

#[test]
fn each_step_is_said_once() {
    let mut play = Play::new();
    let mut check = |report: &Report, expect: &[&str], verdict: Verdict| {
        let found = play.take(report);
        assert_eq!(found, (expect.iter().map(|text| (*text).to_owned()).collect(), verdict));
    };
    check(&active(vec![vm("web", "a1", "queued")]), &[], Verdict::GoesOn);
    let moving = active(vec![vm("web", "a1", "moving")]);
    check(&moving, &["web leaves a1, 1 GiB"], Verdict::GoesOn);
    check(&moving, &[], Verdict::GoesOn);
    let switching = active(vec![vm("web", "a1", "switching")]);
    check(&switching, &["web switches over"], Verdict::GoesOn);
    check(
        &done(vec![arrived("web")]),
        &["web arrived on b1 after 25s, paused for 80ms, 1.1 GiB sent; 1 of 1 VM done"],
        Verdict::Done,
    );
}

#[test]
fn what_ended_on_its_way_is_not_counted_with_what_arrived_well() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving"), vm("db", "a1", "queued")]));
    let mut report = done(vec![arrived("web"), arrived("db")]);
    report.evacuation.ended = vec![moved("web")];
    let (said, verdict) = play.take(&report);
    let expect = [
        "0 2 web a1 b1 [arrived-shut-off]",
        "db arrived on b1 after 25s, paused for 80ms, 1.1 GiB sent; 1 of 2 VMs done",
    ];
    assert_eq!((said, verdict), (expect.map(str::to_owned).to_vec(), Verdict::Done));
}

#[test]
fn a_destination_that_falls_silent_is_waited_for() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(vec![arrived("web")]);
    report.evacuation.fallen = vec![fallen("web", "unheard")];
    let (said, verdict) = play.take(&report);
    assert_eq!((said[0].as_str(), verdict), ("b1 [not-confirmed-running]", Verdict::GoesOn));
    play.now += PATIENCE;
    assert_eq!(play.take(&report).1, Verdict::Done);
}

#[test]
fn what_runs_outside_the_emptied_hosts_is_out() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(Vec::new());
    assert_eq!(play.take(&report).1, Verdict::GoesOn);
    report.evacuation.gone = vec![gone("web", "elsewhere"), gone("new", "elsewhere")];
    assert_eq!(play.take(&report), (vec!["web runs on a2".to_owned()], Verdict::Done));
    assert!(play.take(&report).0.is_empty());
}

#[test]
fn a_vm_that_somebody_ended_is_named_and_keeps_nothing() {
    let mut report = done(vec![arrived("web")]);
    report.evacuation.gone = vec![gone("db", "ended")];
    let check = |verdict: Verdict| {
        let Verdict::DoneWithout(named) = verdict else { panic!("{verdict:?}") };
        assert!(named.len() == 1 && named[0] == "a2 db [vm-vanished]", "{named:?}");
    };
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving"), vm("db", "a2", "queued")]));
    let (said, verdict) = play.take(&report);
    assert!(said.iter().all(|text| text.ends_with("1 of 1 VM done")), "{said:?}");
    check(verdict);
    // Who comes later hears the same.
    check(Play::new().take(&report).1);

    // Until it is known that no host has it, it may be anywhere.
    report.evacuation.gone.clear();
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving"), vm("db", "a2", "queued")]));
    let Verdict::NotAll(missing) = play.insist(&report) else { panic!("it may be on a2") };
    assert!(missing[0].starts_with("db a2 [vm-missing]"), "{missing:?}");
}

#[test]
fn what_is_looked_for_is_waited_for_and_named_to_who_comes_late() {
    let mut report = active(Vec::new());
    report.arrived = vec![arrived("web")];
    report.evacuation.gone = vec![gone("db", "sought")];
    assert_eq!(Play::new().take(&report).1, Verdict::GoesOn);
    let mut play = Play::new();
    report.evacuation.gone = vec![gone("db", "unheard")];
    report.evacuation.silent = vec!["a2".to_owned()];
    let Verdict::NotAll(missing) = play.insist(&report) else { panic!("it may be on a2") };
    assert!(missing.contains(&"a2 db [host-unreachable]".to_owned()), "{missing:?}");
}

#[test]
fn a_missed_deadline_is_told_once() {
    let mut play = Play::new();
    let mut report = active(vec![vm("web", "a1", "moving")]);
    report.evacuation.deadline_left_ms = Some(1);
    assert_eq!(play.take(&report).0, ["web leaves a1, 1 GiB"]);
    report.evacuation.deadline_left_ms = Some(0);
    assert_eq!(play.take(&report).0, ["1 [deadline-missed]"]);
    assert!(play.take(&report).0.is_empty());
    report.evacuation.vms_not_heard = 1;
    let told = Play::new().take(&report).0;
    assert!(told.iter().any(|one| one == "2 [deadline-missed]"), "{told:?}");
}

fn left_over(name: &str, host: &str) -> VmInfo {
    VmInfo {
        run_state: "shut_off".to_owned(),
        reasons: vec!["it runs at b2, as said there: what is here is left over".to_owned()],
        ..vm(name, host, "resting")
    }
}

#[test]
fn what_is_left_over_of_a_vm_keeps_nothing() {
    let mut play = Play::new();
    let mut report = done(Vec::new());
    report.waiting = vec![left_over("web", "a1")];
    let (said, verdict) = play.take(&report);
    assert_eq!(verdict, Verdict::Done);
    let expect = "web stays on a1: it runs at b2, as said there: what is here is left over";
    assert_eq!(said, [expect]);
}

#[test]
fn a_copy_that_waits_at_a_destination_is_named_at_once_and_ends_it_after_a_while() {
    let mut play = Play::new();
    let copy = |host: &str| VmInfo {
        reasons: vec!["end the copy here by hand".to_owned()],
        ..vm("web", host, "unknown")
    };
    let mut report = active(Vec::new());
    report.evacuation.vms_unknown = 1;
    report.uncertain = vec![copy("b1")];
    let expect = "web on b1 is in doubt: end the copy here by hand";
    assert_eq!(play.take(&report).0, [expect]);
    assert!(play.take(&report).0.is_empty());
    assert_eq!(play.insist_on(&report, 8), Verdict::NotAll(vec![expect.to_owned()]));
    // It was ended meanwhile.
    report.evacuation.vms_unknown = 0;
    report.evacuation.state = "done".to_owned();
    assert_eq!(play.take(&report).1, Verdict::Done);
}

#[test]
fn a_copy_that_waits_for_a_silent_source_is_named_where_it_is() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "queued")]));
    let copy = VmInfo { reasons: vec!["a1 is not heard".to_owned()], ..vm("web", "b1", "unknown") };
    let mut report = active(vec![vm("web", "a1", "moving")]);
    report.evacuation.silent = vec!["a1".to_owned()];
    report.evacuation.sources = vec!["a1".to_owned()];
    report.evacuation.vms_unknown = 1;
    report.uncertain = vec![copy];
    let expect = "web on b1 is in doubt: a1 is not heard";
    // What the silent host said last of it is not told as news.
    assert_eq!(play.take(&report).0, ["a1 [host-unreachable]", expect]);
    assert_eq!(play.insist_on(&report, 9), Verdict::NotAll(vec![expect.to_owned()]));
}

#[test]
fn a_vm_that_is_listed_twice_is_not_told_of_again_and_again() {
    let mut play = Play::new();
    let waits = VmInfo { reasons: vec!["b1 waits".to_owned()], ..vm("web", "a1", "unknown") };
    let listed = [vm("web", "a1", "moving"), waits, vm("web", "a2", "moving")];
    assert_eq!(play.take(&active(listed.to_vec())).0.len(), 3);
    for _ in 0..3 {
        assert!(play.take(&active(listed.to_vec())).0.is_empty());
    }
}

#[test]
fn no_reason_is_empty() {
    let mut play = Play::new();
    let mut report = active(Vec::new());
    report.arrived = vec![arrived("web")];
    report.evacuation.vms_stuck = 1;
    let told = Verdict::NotAll(vec!["1 [vms-blocked]".to_owned()]);
    assert_eq!(play.insist(&report), told);

    let mut play = Play::new();
    report.doubles = vec![crate::api::DoubleInfo {
        name: "web".to_owned(),
        hosts: vec!["a1".to_owned(), "b1".to_owned()],
    }];
    let Verdict::NotAll(missing) = play.insist(&report) else { panic!("it is not done") };
    assert!(missing.len() == 1 && missing[0] == "web a1 b1 [vm-duplicate]", "{missing:?}");
}

#[test]
fn what_cannot_go_ends_it_after_a_while() {
    let mut play = Play::new();
    let stuck = VmInfo { reasons: vec!["b1: no room".to_owned()], ..vm("web", "a1", "queued") };
    let evacuation = EvacuationInfo { vms_stuck: 1, ..evacuation() };
    let report = Report { evacuation, waiting: vec![stuck], ..report() };
    assert_eq!(play.take(&report).0, ["web cannot leave a1 now: b1: no room"]);
    play.take(&active(vec![vm("web", "a1", "queued")]));
    let all = Verdict::NotAll(vec!["web cannot leave a1: b1: no room".to_owned()]);
    assert_eq!(play.insist(&report), all);
}

#[test]
fn an_emptied_host_may_go_dark() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(vec![arrived("web")]);
    report.evacuation.silent = vec!["a1".to_owned()];
    assert_eq!(play.insist(&report), Verdict::Done);
}

#[test]
fn silence_is_not_success() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(Vec::new());
    report.waiting = vec![vm("web", "a1", "moving")];
    report.evacuation.silent = vec!["a1".to_owned()];
    let lost = Verdict::NotAll(vec!["web a1 [host-unreachable]".to_owned()]);
    assert_eq!(play.insist(&report), lost);

    let mut play = Play::new();
    let mut report = done(Vec::new());
    report.evacuation.silent = vec!["a1".to_owned()];
    let Verdict::NotAll(missing) = play.insist(&report) else { panic!("it is not done") };
    assert_eq!(missing, ["a1 [host-unreachable]"]);
}

#[test]
fn hosts_that_are_all_silent_end_it_with_the_reason() {
    let silent = |hosts: &[&str], waiting| {
        let mut report = active(waiting);
        report.evacuation.vms_left = 0;
        report.evacuation.silent = hosts.iter().map(|host| (*host).to_owned()).collect();
        report
    };
    // One of two is heard, and has not said yet that it knows of the evacuation.
    let mut play = Play::new();
    let mut one = silent(&["a1"], Vec::new());
    one.evacuation.vms_left = 1;
    for _ in 0..30 {
        assert_eq!(play.take(&one).1, Verdict::GoesOn);
    }
    let all = silent(&["a1", "a2"], Vec::new());
    let Verdict::NotAll(missing) = play.insist(&all) else { panic!("it is not done") };
    let expect = ["a1 [host-unreachable]", "a2 [host-unreachable]"];
    assert_eq!(missing, expect);

    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let all = silent(&["a1", "a2"], vec![vm("web", "a1", "moving")]);
    let lost = vec!["web a1 [host-unreachable]".to_owned(), "a2 [host-unreachable]".to_owned()];
    assert_eq!(play.insist(&all), Verdict::NotAll(lost));
    // It is heard again after all, and goes on.
    assert_eq!(play.take(&active(vec![vm("web", "a1", "moving")])).1, Verdict::GoesOn);
}

#[test]
fn a_site_that_goes_dark_when_it_is_empty_has_been_emptied() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(vec![arrived("web")]);
    report.evacuation.silent = vec!["a1".to_owned()];
    play.take(&report);
    report.evacuation.state = "active".to_owned();
    report.evacuation.silent = vec!["a1".to_owned(), "a2".to_owned()];
    for _ in 0..9 {
        assert_eq!(play.take(&report).1, Verdict::GoesOn);
    }
    assert_eq!(play.take(&report).1, Verdict::Done);
}

#[test]
fn what_only_others_know_is_not_called_done() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    let mut report = done(vec![arrived("web")]);
    report.evacuation.distant = vec!["a2".to_owned()];
    let Verdict::NotAll(missing) = play.insist(&report) else { panic!("it is not done") };
    assert!(missing.len() == 1 && missing[0].contains("a2 [vms-unknown]"));
    report.evacuation.distant.clear();
    assert_eq!(play.take(&report).1, Verdict::Done);
}

#[test]
fn a_hypervisor_that_does_not_answer_keeps_it_from_being_done() {
    let mut report = active(Vec::new());
    report.evacuation.hypervisor_down = vec!["a1".to_owned()];
    let Verdict::NotAll(missing) = Play::new().insist_on(&report, 30) else { panic!("not done") };
    let expect = "a1 [hypervisor-down]";
    assert_eq!(missing, [expect]);
}

#[test]
fn a_daemon_that_has_just_started_is_not_believed_too_soon() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving")]));
    play.tracker.lost_sight();
    assert_eq!(play.take(&done(Vec::new())).1, Verdict::GoesOn);
    assert_eq!(play.take(&done(vec![arrived("web")])).1, Verdict::Done);
}

#[test]
fn hosts_that_fall_silent_and_return_are_named() {
    let mut play = Play::new();
    let mut report = active(vec![vm("web", "a1", "moving")]);
    play.take(&report);
    report.evacuation.silent = vec!["a2".to_owned()];
    assert_eq!(play.take(&report).0, ["a2 [host-unreachable]"]);
    report.evacuation.silent.clear();
    assert_eq!(play.take(&report).0, ["a2 is reachable again"]);
}

/// A second of failing and one of trying again, so many times.
fn fails(play: &mut Play, times: u32, others: &[VmInfo]) -> (Vec<String>, Verdict) {
    let mut said = Vec::new();
    let mut last = Verdict::GoesOn;
    for attempt in 1..=times {
        assert_eq!(last, Verdict::GoesOn);
        let moving = [&[vm("web", "a1", "moving")], others].concat();
        let (changes, verdict) = play.take(&active(moving));
        assert_eq!(verdict, Verdict::GoesOn);
        said.extend(changes);
        let why = format!("attempt {attempt} failed: no storage pool");
        let failed = VmInfo { reasons: vec![why], ..vm("web", "a1", "failed") };
        let mut report = active([&[failed], others].concat());
        report.evacuation.vms_left -= 1;
        report.evacuation.vms_stuck = 1;
        let (changes, verdict) = play.take(&report);
        said.extend(changes);
        last = verdict;
    }
    (said, last)
}

#[test]
fn what_fails_every_time_ends_it_with_its_reason() {
    let mut play = Play::new();
    // The third failure comes after six seconds, and patience lasts for ten more.
    let (said, verdict) = fails(&mut play, 8, &[]);
    let why = "web cannot leave a1: attempt 8 failed: no storage pool";
    assert_eq!(verdict, Verdict::NotAll(vec![why.to_owned()]));
    assert_eq!(said.iter().filter(|text| *text == "web leaves a1, 1 GiB").count(), 3, "{said:?}");
    assert!(said.last().unwrap().contains(" (further attempts are not listed)"), "{said:?}");
}

#[test]
fn while_others_go_nothing_ends() {
    let mut play = Play::new();
    let (_, verdict) = fails(&mut play, 20, &[vm("db", "a1", "moving")]);
    assert_eq!(verdict, Verdict::GoesOn);
}

#[test]
fn what_may_never_leave_is_named_at_once_and_ends_it_once_nothing_else_is_left() {
    let mut play = Play::new();
    play.take(&active(vec![vm("hot", "a1", "moving"), vm("db", "a1", "moving")]));
    let hot = VmInfo {
        endless: true,
        reasons: vec!["it does not converge".to_owned()],
        ..vm("hot", "a1", "moving")
    };
    let expect = "hot may never leave a1: it does not converge";
    let both = active(vec![hot.clone(), vm("db", "a1", "moving")]);
    assert_eq!(play.take(&both).0, [expect]);
    for _ in 0..60 {
        assert_eq!(play.take(&both), (Vec::new(), Verdict::GoesOn));
    }
    let mut alone = active(vec![hot]);
    alone.arrived = vec![arrived("db")];
    assert_eq!(play.insist_on(&alone, 30), Verdict::NotAll(vec![expect.to_owned()]));
}

#[test]
fn an_attempt_that_may_succeed_is_waited_for() {
    let mut play = Play::new();
    fails(&mut play, 4, &[]);
    for _ in 0..60 {
        assert_eq!(play.take(&active(vec![vm("web", "a1", "moving")])).1, Verdict::GoesOn);
    }
    assert_eq!(play.take(&done(vec![arrived("web")])).1, Verdict::Done);
}

#[test]
fn a_silent_host_that_was_not_empty_ends_it_once_the_others_are() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "moving"), vm("db", "a2", "queued")]));
    let mut report = active(vec![vm("db", "a2", "queued")]);
    report.evacuation.vms_left = 0;
    report.evacuation.vms_not_heard = 1;
    report.evacuation.silent = vec!["a2".to_owned()];
    report.arrived = vec![arrived("web")];
    let lost = Verdict::NotAll(vec!["db a2 [host-unreachable]".to_owned()]);
    assert_eq!(play.insist(&report), lost);
}

#[test]
fn one_that_was_done_and_is_cancelled_is_done() {
    let mut report = done(vec![arrived("web")]);
    report.evacuation.state = "cancelled".to_owned();
    report.evacuation.vms_arrived = 1;
    assert_eq!(Play::new().take(&report).1, Verdict::Done);
    report.waiting = vec![vm("db", "a1", "resting")];
    assert_eq!(Play::new().take(&report).1, Verdict::Ended("cancelled".to_owned()));
}

#[test]
fn what_would_be_late_is_named_once_it_is_sure() {
    let mut play = Play::new();
    let mut report = active(vec![vm("web", "a1", "moving"), vm("db", "a1", "queued")]);
    report.late = vec![late("db", 40_500, "deadline")];
    play.take(&report);
    for _ in 0..4 {
        assert_eq!(play.take(&report).0, Vec::<String>::new());
    }
    report.late.push(late("web", 3_000, "power"));
    let said = play.take(&report).0;
    assert_eq!(said, ["db 41s [deadline-at-risk]"]);
    let said: Vec<String> = (0..9).flat_map(|_| play.take(&report).0).collect();
    let web = "web 3s [deadline-at-risk]";
    assert_eq!(said, [web]);
}

#[test]
fn what_is_under_way_is_waited_for_when_it_is_cancelled() {
    let mut play = Play::new();
    play.take(&active(vec![vm("web", "a1", "switching"), vm("db", "a1", "queued")]));
    let mut cancelled = active(vec![vm("web", "a1", "switching"), vm("db", "a1", "resting")]);
    cancelled.evacuation.state = "cancelled".to_owned();
    let (said, verdict) = play.take(&cancelled);
    assert_eq!(said, ["the evacuation was cancelled; still migrating: 1 VM"]);
    assert_eq!((verdict, play.take(&cancelled).1), (Verdict::GoesOn, Verdict::GoesOn));
    // Another evacuation moves the other one on: that is not waited for.
    cancelled.waiting = vec![vm("db", "a1", "moving")];
    cancelled.arrived = vec![arrived("web")];
    assert_eq!(play.take(&cancelled).1, Verdict::Ended("cancelled".to_owned()));
}

#[test]
fn a_cancelled_one_has_ended() {
    let mut report = active(vec![vm("web", "a1", "queued")]);
    report.evacuation.state = "cancelled".to_owned();
    assert_eq!(Play::new().take(&report).1, Verdict::Ended("cancelled".to_owned()));
}

#[test]
fn a_recovery_ends_the_wait_for_a_dead_source() {
    let (mut play, mut stranded) = (Play::new(), active(vec![vm("db", "a1", "moving")]));
    stranded.evacuation.silent = vec!["a1".to_owned()];
    assert_eq!(play.take(&stranded).1, Verdict::GoesOn);
    let recovered = [crate::api::samples::recovered("db", Some(1000))];
    assert_eq!(play.tracker.take_recovered(&recovered)[0].state.as_deref(), Some("recovered"));
    assert_eq!(play.tracker.take_recovered(&recovered), []);
    let mut over = active(Vec::new());
    over.evacuation.state = "done".to_owned();
    assert_eq!(play.take(&over), (Vec::new(), Verdict::Done));
}

#[test]
fn vms_that_are_blocked_alike_are_one_problem() {
    let blocked = |name, why: &str| VmInfo {
        reasons: vec![why.into()],
        ..crate::api::samples::vm(name, "a1", "queued")
    };
    let all = [blocked("db", "no room"), blocked("mail", "no pool"), blocked("web", "no room")];
    let texts = Vec::from_iter(cannot_leave(&all.each_ref()).into_iter().map(String::from));
    assert_eq!(texts, ["mail cannot leave a1: no pool", "db, web cannot leave a1: no room"]);
}

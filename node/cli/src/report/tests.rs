use super::measures::table_of_measures;
use super::*;
use crate::api::samples;
use crate::api::savings::{Saved, SavingsInfo};
use crate::api::{Arrived, DoubleInfo, EvacuationInfo, Measures, MovedBy};

/// As an older daemon sends it.
fn without_savings(report: &Report) -> FullReport {
    serde_json::from_value(serde_json::json!(report)).unwrap()
}

fn render(report: &Report) -> String {
    super::render(&without_savings(report), true)
}

fn summary(report: &Report) -> String {
    super::summary(&without_savings(report), true)
}

fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn savings_are_shown_in_total_and_by_vm_and_never_as_false_zeros() {
    let arrived = |name: &str| Arrived { id: name.to_owned(), ..samples::arrived(name) };
    let (arrived, measures) = (vec![arrived("db"), arrived("web")], Some(samples::measures()));
    let mut full = without_savings(&Report { arrived, measures, ..samples::report() });
    let text = squeezed(&super::render(&full, true));
    let unknown = "zero pages saved unknown deduplication saved unknown compression saved unknown";
    assert!(text.contains(unknown) && !text.contains("BYTES SAVED"), "{text}");
    assert!(json(&full)["savings"]["total"].is_null());

    let saved = Saved { zero_bytes: 3 << 30, deduplicated_bytes: 2 << 20, compressed_bytes: 0 };
    full.savings = SavingsInfo::new([("db".to_owned(), saved)].into());
    let text = squeezed(&super::render(&full, true));
    for expect in [
        "COMPRESSION db 3 GiB 2 MiB 0 B web unknown unknown unknown",
        "zero pages saved 3 GiB not known for 1 VM deduplication saved 2 MiB not known for 1 VM",
    ] {
        assert!(text.contains(expect), "{text}");
    }
    assert_eq!(json(&full)["savings"]["vms"]["db"]["deduplicated_bytes"], 2 << 20);
}

#[test]
fn statistics_and_savings_need_verbose() {
    let evacuation =
        EvacuationInfo { state: "done".to_owned(), vms_arrived: 1, ..samples::evacuation() };
    let (arrived, measures) = (vec![samples::arrived("db")], Some(samples::measures()));
    let mut full = without_savings(&Report { evacuation, arrived, measures, ..samples::report() });
    full.savings = SavingsInfo::new([("id of db".to_owned(), Saved::default())].into());
    assert_eq!(
        squeezed(&super::render(&full, false)),
        "evacuation 68f3a2c100000007 of a to b: done, started on a1 10s ago \
         ARRIVED VM FROM TO TOOK PAUSED HOW db a1 b1 25s 80ms live 1 of 1 VM arrived. That took 26s."
    );
    assert_eq!(super::summary(&without_savings(&samples::report()), false), "0 of 0 VMs arrived.");
}

#[test]
fn a_report_is_complete() {
    let waiting =
        VmInfo { reasons: vec!["b1: no room".to_owned()], ..samples::vm("web", "a2", "queued") };
    let report = Report {
        evacuation: EvacuationInfo {
            vms_arrived: 1,
            vms_stuck: 1,
            silent: vec!["a3".to_owned()],
            vms_not_heard: 1,
            deadline_left_ms: Some(600_000),
            ..samples::evacuation()
        },
        arrived: vec![samples::arrived("db")],
        waiting: vec![waiting],
        measures: Some(samples::measures()),
        ..samples::report()
    };
    let text = render(&report);
    let squeezed: Vec<String> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for expect in [
        "evacuation 68f3a2c100000007 of a to b: active, started on a1 10s ago",
        "10m left until its deadline",
        "unreachable, with 1 VM remaining at the last report: a3; run `lifeboat doctor` there, or \
         `lifeboat recover` if it is off \
             [host-unreachable]",
        "db a1 b1 1.0s 26s 25s 80ms 1.1 GiB 1 GiB 109% 1 live",
        "web a2 queued running 50 1 GiB 1 GiB b1: no room",
        "1 of 3 VMs arrived, 1 blocked",
        "total time 26s 22s if every byte were sent",
        "mean time per VM 25s 22s if every byte were sent",
        "bytes sent 1.1 GiB 109% of the 1 GiB needed",
        "link use 91% of 400 Mbit/s (47.7 MiB/s), as estimated now",
        "score 1.19 sqrt(total / its ideal x mean per VM / its ideal); 1.00 is every \
             byte sent once at link capacity",
    ] {
        assert!(squeezed.iter().any(|line| line == expect), "{text}\n{expect}");
    }
}

#[test]
fn a_vm_that_runs_twice_is_one() {
    let double = |name: &str, hosts: &[&str]| DoubleInfo {
        name: name.to_owned(),
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
    };
    let evacuation =
        EvacuationInfo { vms_arrived: 1, vms_stuck: 3, vms_unknown: 2, ..samples::evacuation() };
    let report = Report {
        evacuation,
        arrived: vec![samples::arrived("db")],
        waiting: vec![samples::vm("web", "a1", "queued"), samples::vm("web", "a2", "queued")],
        doubles: vec![double("web", &["a1", "a2"]), double("db", &["a1", "b1"])],
        ..samples::report()
    };
    let text = render(&report);
    let summary = "\n1 of 2 VMs arrived, 2 of them run twice";
    assert!(text.contains(summary), "{text}");
    assert!(samples::gists(&text).contains("db a1 b1 [vm-duplicate]"), "{text}");
}

#[test]
fn what_has_to_be_started_is_named() {
    let evacuation = EvacuationInfo {
        state: "done".to_owned(),
        vms_arrived: 2,
        ended: vec![samples::moved("db")],
        ..samples::evacuation()
    };
    let arrived = vec![samples::arrived("db"), samples::arrived("web")];
    let text = render(&Report { evacuation, arrived, ..samples::report() });
    let text = samples::gists(&text);
    for expect in [
        "\n\ndb a1 b1 [arrived-shut-off]\n\n",
        "\n2 of 2 VMs arrived, 1 of them stopped and arrived shut off;",
    ] {
        assert!(text.contains(expect), "{text}");
    }
}

#[test]
fn what_is_nowhere_any_more_is_named_and_counted() {
    let evacuation = EvacuationInfo {
        state: "done".to_owned(),
        vms_arrived: 1,
        gone: vec![samples::gone("web", "with_host")],
        ..samples::evacuation()
    };
    let arrived = vec![samples::arrived("db")];
    let report = Report { evacuation, arrived, ..samples::report() };
    let text = render(&report);
    let text = samples::gists(&text);
    for expect in ["\n\na2 web [vm-lost]", "\n1 of 2 VMs arrived, 1 missing;"] {
        assert!(text.contains(expect), "{text}");
    }
}

#[test]
fn a_missed_deadline_is_told_when_all_is_over() {
    let evacuation = EvacuationInfo {
        state: "done".to_owned(),
        vms_arrived: 1,
        deadline_ms: Some(20_000),
        deadline_left_ms: Some(0),
        ..samples::evacuation()
    };
    let report = Report { evacuation, arrived: vec![samples::arrived("db")], ..samples::report() };
    let text = render(&report);
    let expect = "1 of 1 VM arrived, the last one 6.0s after the deadline of 20s";
    assert!(text.contains(expect), "{text}");
}

#[test]
fn what_waits_at_a_destination_is_named() {
    let copy = VmInfo {
        reasons: vec!["it is complete here and paused".to_owned()],
        ..samples::vm("web", "b1", "unknown")
    };
    let evacuation = EvacuationInfo { vms_unknown: 1, ..samples::evacuation() };
    let report = Report { evacuation, uncertain: vec![copy], ..samples::report() };
    let text = render(&report);
    assert!(text.contains("\nIN DOUBT\n"), "{text}");
    assert!(text.contains("it is complete here and paused"), "{text}");
}

#[test]
fn one_that_was_ended_counts_what_stayed_and_has_no_deadline() {
    let report = Report {
        evacuation: EvacuationInfo {
            state: "aborted".to_owned(),
            vms_arrived: 1,
            deadline_left_ms: Some(600_000),
            ..samples::evacuation()
        },
        arrived: vec![samples::arrived("db")],
        waiting: vec![samples::vm("web", "a2", "resting"), samples::vm("x", "a2", "resting")],
        measures: Some(samples::measures()),
        ..samples::report()
    };
    let text = render(&report);
    assert!(text.contains("\n1 of 3 VMs arrived, 2 stayed\n"), "{text}");
    assert!(text.contains("\nNOT MOVED\n"), "{text}");
    assert!(!text.contains("deadline") && !text.contains("REMAINING"), "{text}");
}

#[test]
fn what_became_of_vms_on_silent_hosts_is_not_known() {
    let evacuation = EvacuationInfo {
        state: "cancelled".to_owned(),
        vms_arrived: 1,
        silent: vec!["a2".to_owned()],
        barred_by: Some("5".to_owned()),
        ..samples::evacuation()
    };
    let waiting = vec![samples::vm("web", "a2", "moving"), samples::vm("x", "a1", "resting")];
    let text = render(&Report { evacuation, waiting, ..samples::report() });
    for expect in [
        "\n1 of 3 VMs arrived, 1 stayed, 1 on unreachable hosts",
        "\nNOT MOVED, AS LAST REPORTED\n",
        "\nit conflicts with the earlier evacuation 5, which drains b",
    ] {
        assert!(text.contains(expect), "{text}");
    }
}

#[test]
fn what_another_evacuation_goes_on_to_move_has_not_stayed() {
    let report = Report {
        evacuation: EvacuationInfo {
            state: "cancelled".to_owned(),
            vms_arrived: 1,
            ..samples::evacuation()
        },
        waiting: vec![samples::vm("web", "a2", "moving"), samples::vm("x", "a2", "queued")],
        goes_on: vec!["5".to_owned()],
        ..samples::report()
    };
    let text = render(&report);
    let expect = "\n1 VM has arrived, 2 have yet to move: evacuation 5 continues with them";
    assert!(text.contains(expect), "{text}");
    assert!(text.contains("\nREMAINING\n") && !text.contains("stayed"), "{text}");
}

#[test]
fn what_is_not_known_is_not_called_nothing() {
    let text = table_of_measures(
        &Measures {
            max_downtime_ms: None,
            mean_downtime_ms: None,
            pauses_not_known: 2,
            bytes_needed: 0,
            bytes_sent: None,
            vms_not_counted: 1,
            link_use_permille: None,
            ..samples::measures()
        },
        None,
        1,
    );
    let squeezed = squeezed(&text);
    for expect in [
        "mean downtime unknown longest downtime unknown not known for 2 VMs, and may",
        "bytes sent unknown not known for 1 VM",
        "link use unknown of 400 Mbit/s",
    ] {
        assert!(squeezed.contains(expect), "{squeezed}");
    }
}

#[test]
fn nothing_is_compared_with_an_unknown_capacity() {
    let measures = Measures { capacity_bytes_per_sec: 0, ..samples::measures() };
    let text = squeezed(&table_of_measures(&measures, None, 0));
    assert!(text.contains("total time 26s mean time per VM 25s mean"), "{text}");
    assert!(text.ends_with("link use unknown no link capacity is known score unknown"), "{text}");
}

#[test]
fn a_score_below_physics_is_explained() {
    let check = |sent, saved: Option<[u64; 3]>, bytes_saved, why: &str| {
        let saved = saved.map(|[zero_bytes, deduplicated_bytes, compressed_bytes]| Saved {
            zero_bytes,
            deduplicated_bytes,
            compressed_bytes,
        });
        let measures = Measures {
            total_ms: 1_000,
            score: 0.8,
            bytes_needed: 1000,
            bytes_sent: Some(sent),
            bytes_saved,
            ..samples::measures()
        };
        let text = squeezed(&table_of_measures(&measures, saved.as_ref(), saved.is_none().into()));
        assert!(text.contains(&format!("were sent; {why}")), "{text}");
        assert!(text.contains(&format!("0.80 below 1.00 because {why}")), "{text}");
    };
    check(100, Some([899, 0, 1]), 1, "zero pages saved time");
    check(100, Some([200, 600, 100]), 100, "deduplication, zero pages and compression saved");
    check(1000, Some([0, 0, 1]), 1, "the link capacity is underestimated");
    check(100, None, 900, "compression saved time");
    check(100, Some([0, 0, 4]), 4, "fewer bytes had to be sent");
    check(100, None, 50, "fewer bytes had to be sent");
}

#[test]
fn what_another_evacuation_moved_is_said() {
    let moved_by = vec![MovedBy { id: "5".to_owned(), vms: 2 }];
    let text = summary(&Report { moved_by, ..samples::report() });
    assert!(text.starts_with("0 of 0 VMs arrived, 2 VMs have moved in evacuation 5"), "{text}");
}

#[test]
fn before_the_first_arrival_there_is_nothing_to_measure() {
    let text = summary(&samples::report());
    assert_eq!(text, "0 of 0 VMs arrived; there is nothing to measure yet");
}

#[test]
fn recovered_vms_are_listed_with_their_data_age_and_have_not_arrived() {
    let mut full = without_savings(&samples::report());
    full.recovered = vec![samples::recovered("db", Some(41_200)), samples::recovered("web", None)];
    for state in ["done", "cancelled"] {
        full.report.evacuation.state = state.to_owned();
        let text = squeezed(&super::render(&full, true));
        assert!(text.contains("db a1 b1 42s web a1 b1 shared storage"), "{text}");
        assert!(
            text.ends_with("0 of 2 VMs arrived, 2 recovered from data up to 42s old"),
            "{text}"
        );
    }
    assert_eq!(json(&full)["recovered"][0]["data_age_ms"], 41_200);
    assert_eq!(json(&full)["problems"][0]["code"], "vm-recovered");
}

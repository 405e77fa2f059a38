//! The commands for replicas, recovery and the start gate. Most run against a mock daemon.

use std::{fs, path::Path, time::Duration};

use anyhow::ensure;
use lifeboat_tests::{Ended, Sketch, run, run_program, until};
use serde_json::{Value, json};

use crate::mock::{Mock, check};

fn json_of(ended: &Ended) -> Value {
    serde_json::Deserializer::from_str(&ended.text).into_iter().next().unwrap().unwrap()
}

fn with(mut value: Value, changes: &Value) -> Value {
    value.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    value
}

fn replica(name: &str, changes: Value) -> Value {
    let usual = json!({
        "id": format!("id-{name}"), "name": name, "host": "a1", "replica_host": "b1", "every_s": 300,
        "state": "idle", "age_s": 42, "overdue": false, "quiesced": false, "requested": false,
    });
    with(usual, &changes)
}

fn round(repaired: Option<u64>) -> Value {
    json!({ "last_round": {
        "sent_bytes": 2048, "duration_ms": 1500, "compared": true, "repaired_bytes": repaired,
    } })
}

fn listing(replicas: &[Value]) -> Value {
    json!({ "replicas": replicas, "unreachable": [], "failures": [] })
}

/// The answers that every release gives, and the refusal of all else.
fn older_daemon(request: &Value) -> Value {
    match request["op"].as_str().unwrap() {
        "status" => {
            let recorded = include_str!("../../compat/json/status.json");
            with(serde_json::from_str(recorded).unwrap(), &json!({ "evacuations": [] }))
        }
        "vms" => json!([]),
        "doctor" => json!({ "ready": true, "hosts": [], "vms": [] }),
        op => json!(format!("invalid request: unknown variant `{op}`, expected one of `status`")),
    }
}

/// Protects `web`, and lists it in each of these states in turn.
fn protecting(states: Vec<Value>) -> Mock {
    let mut states = states.into_iter();
    Mock::new(move |request| match request["op"].as_str().unwrap() {
        "protect" => listing(&[replica("web", json!({ "requested": true, "age_s": null }))]),
        "replicas" => listing(&[replica("web", states.next().unwrap())]),
        _ => older_daemon(request),
    })
}

#[test]
fn protect_says_when_there_is_a_recovery_point() {
    let mock = protecting(vec![
        json!({ "state": "detached" }),
        json!({ "state": "replicating", "requested": true }),
        round(None),
    ]);
    check(
        &mock.run("protect --from a --group x,y web --to b --every 2m"),
        0,
        &["no recovery point"],
    );
    let sent = json!({
        "op": "protect", "vms": ["web"], "groups": ["x", "y"], "from": ["a"], "to": "b",
        "every_s": 120, "verify": false,
    });
    assert_eq!(mock.asked("op", "protect"), [sent]);
    check(&mock.run("protect web --wait"), 0, &["Waiting for 1 of 1", "2 KiB sent in 1.5s"]);
    for wrong in ["protect --to b", "protect web --every 500ms", "protect web --every -1m"] {
        check(&mock.run(wrong), 2, &[]);
    }

    let full = json!({ "requested": true, "problem": "b1 is full; free it [replication-failed]" });
    let failed = protecting(vec![full]).run("protect web --wait --json");
    check(&failed, 1, &["b1 is full", "the daemon retries [replication-failed]"]);
    assert_eq!(json_of(&failed)["failures"].as_array().unwrap().len(), 1);
    let refusing = Mock::new(|_| json!({ "replicas": [], "failures": ["db has no disk"] }));
    check(&refusing.run("protect db --wait"), 1, &["db has no disk [protect-failed]"]);
    check(&Mock::new(|_| listing(&[])).run("protect --group x"), 1, &["no VM matches"]);
}

#[test]
fn verify_succeeds_only_if_the_replica_matched() {
    for (repaired, code, says) in [
        (Some(0), 0, "matched its disks"),
        (Some(4096), 1, r#""code":"replica-damaged""#),
        (None, 1, "no result of a comparison"),
    ] {
        let line = if code == 0 { "protect web --verify" } else { "protect web --verify --json" };
        check(&protecting(vec![round(repaired)]).run(line), code, &[says]);
    }
}

#[test]
fn unprotect_asks_only_about_a_detached_replica() {
    let all = [replica("web", json!({})), replica("db", json!({ "state": "detached" }))];
    let mock = Mock::new(move |request| match request["op"].as_str().unwrap() {
        "replicas" | "unprotect" => listing(&all),
        _ => older_daemon(request),
    });
    for chosen in ["db", "ID-db", "--from a", "--from a1", "--group shop"] {
        check(&mock.run(&format!("unprotect {chosen}")), 2, &["last copy", "--yes"]);
    }
    check(&mock.typing("unprotect db", "n\n"), 1, &["[not-confirmed]"]);
    assert!(mock.asked("op", "unprotect").is_empty());
    for line in ["unprotect web", "unprotect --from b", "unprotect db --yes"] {
        check(&mock.run(line), 0, &["Deleted the replica"]);
    }
    check(&mock.typing("unprotect db", "y\n"), 0, &["Deleted the replica"]);
}

/// A plan of these VMs. Once confirmed, only `web` has a result.
fn recovering(plan: &'static [(&str, &str)]) -> Mock {
    let vm = |(name, outcome): &(&str, &str)| {
        json!({
            "id": format!("id-{name}"), "name": name, "from": "a1", "to": "b1", "priority": 50,
            "data_age_s": (*name == "web").then_some(90), "quiesced": false, "starts": true,
            "outcome": outcome, "warnings": ["no agent"],
            "reasons": Vec::from_iter((*outcome == "blocked").then_some("no replica")),
        })
    };
    Mock::new(move |request| {
        let vms = if request["source_is_off"] == true { &[("web", "recovered")] } else { plan };
        json!({ "lost_hosts": ["a1"], "vms": vms.iter().map(vm).collect::<Vec<_>>() })
    })
}

#[test]
fn recover_needs_the_word_off() {
    let mock = recovering(&[("web", "planned"), ("db", "elsewhere")]);
    let plan = ["web a1 b1 50 1m 30s planned", "warning: no agent", "2 VMs: web, db"];
    check(&mock.run("recover --from a --dry-run --source-is-off"), 0, &plan);
    check(&mock.run("recover --from a"), 2, &["--source-is-off"]);
    check(&mock.run("recover --from a --yes"), 2, &[]);
    check(&mock.typing("recover --from a", "yes\n"), 1, &["[not-confirmed]"]);
    assert!(mock.asked("source_is_off", true).is_empty());
    check(&mock.typing("recover --from a --json", "off\n"), 0, &["DATA AGE", "\"recovered\""]);
    assert_eq!(mock.asked("source_is_off", true)[0]["vms"], json!(["id-web"]));
}

#[test]
fn recover_fails_unless_every_vm_is_recovered() {
    let mock = recovering(&[("web", "planned"), ("db", "blocked"), ("nfs", "planned")]);
    let plan = ["nfs a1 b1 50 shared storage planned", "blocked: db: no replica"];
    check(&mock.run("recover --from a --dry-run"), 1, &plan);
    let ended = mock.run("recover --from a --source-is-off --json");
    check(&ended, 1, &["2 of 3 VMs blocked or failed"]);
    let outcomes = [0, 1, 2].map(|at| json_of(&ended)["vms"][at]["outcome"].clone());
    assert_eq!(outcomes, ["recovered", "blocked", "failed"]);
    for plan in [&[("db", "blocked")][..], &[]] {
        let mock = recovering(plan);
        check(&mock.run("recover --from a --source-is-off"), 1, &["[recovery-failed]"]);
        assert!(mock.asked("source_is_off", true).is_empty());
    }
}

#[test]
fn overdue_replicas_are_shown_as_text_everywhere() {
    let late = json!({ "overdue": true, "age_s": 3600, "problem": "full\u{1b}[2J\n! forged" });
    let all = listing(&[replica("web", json!({})), replica("db\u{1b}[31m", late)]);
    let mock = Mock::new(move |request| match request["op"].as_str().unwrap() {
        "replicas" => all.clone(),
        "evacuation_times" => json!([{
            "site": "a", "to": ["b"], "duration_ms": 200_000, "bytes": 0, "vms": 2,
            "blocked_vms": 0, "capacity_assumed": true, "unknown_hosts": [],
        }]),
        _ => older_daemon(request),
    });
    for command in ["replicas", "status", "doctor"] {
        let ended = mock.run(command);
        check(&ended, 0, &["42s", "is 1h old", "[replica-overdue]", "3m 20s", "only assumed"]);
        assert!(!ended.text.contains('\u{1b}') && !ended.text.contains("\n! forged"), "{ended:?}");
        let value = json_of(&mock.run(&format!("{command} --json")));
        assert_eq!(value["replicas"].as_array().unwrap().len(), 2);
        assert_eq!(value["evacuation_times"][0]["duration_ms"], 200_000);
    }
}

#[test]
fn an_older_or_slow_daemon_does_not_fail_status() {
    let older = Mock::new(older_daemon);
    for command in ["status", "doctor"] {
        let ended = older.run(command);
        check(&ended, 0, &["HOSTS"]);
        assert!(!ended.text.to_lowercase().contains("replica"), "{ended:?}");
    }
    check(&older.run("replicas"), 1, &["restart it"]);
    let slow = Mock::new(|request| match request["local"] == false {
        true => Value::Null,
        false => older_daemon(request),
    });
    check(&slow.run("status"), 0, &["HOSTS"]);
}

#[test]
fn the_gate_works_without_a_daemon_or_a_valid_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let (at, config) = (directory.path(), directory.path().join("lifeboat.toml"));
    fs::write(&config, format!("state_dir = {at:?}\nrun_dir = {at:?}\ntypo")).unwrap();
    let list = |text| fs::write(at.join("recoverable.json"), text).unwrap();
    let lifeboat = |line: &str| {
        let words =
            [Path::new("--config"), &config].into_iter().chain(line.split(' ').map(Path::new));
        run_program(&words.collect::<Vec<_>>()).unwrap()
    };
    let passes = |line: &str| {
        let ended = lifeboat(&format!("libvirt-hook -- {line} begin -"));
        assert_eq!((ended.code, &*ended.text), (Some(0), ""), "{line}");
    };
    list(r#"["-w'eb"]"#);
    let held = lifeboat("libvirt-hook -- -w'eb prepare begin -");
    check(&held, 1, &[r"`lifeboat unfence -- '-w'\''eb'` [vm-held]"]);
    assert_eq!(held.text.lines().count(), 1);
    passes("-w'eb migrate");
    passes("-w'eb prepare");
    check(&lifeboat("libvirt-hook -- -w'eb prepare begin -"), 1, &["[vm-held]"]);
    passes("db prepare");
    check(&lifeboat("unfence -- -w'eb"), 2, &["runs twice", "--yes"]);
    check(&lifeboat("unfence --yes -- -w'eb db"), 1, &["-w'eb is released", "db is neither"]);
    passes("-w'eb prepare");

    list("[\"we");
    check(&lifeboat("libvirt-hook -- db prepare begin -"), 1, &["cannot tell", "unfence db"]);
    assert_eq!(json_of(&lifeboat("unfence db --yes --json"))["released"], json!(["db"]));
    passes("db prepare");
}

#[test]
fn recover_names_each_confirmation_in_its_prompt() {
    let mock = recovering(&[("web", "planned")]);
    let ended = mock.typing("recover --from a --without c,d1 --not-held", "off\n");
    check(&ended, 0, &["unfenced, on: c, d1", "may not hold the VMs"]);
    assert_eq!(mock.asked("without", json!(["c", "d1"])).len(), 2);
    assert_eq!(mock.asked("not_held", true).len(), 2);
}

/// `web` is held here, `db` has two owners, and `mail` is on the unreachable host `c1`.
fn owning(request: &Value) -> Value {
    let vm = |name: &str, hosts: &[&str]| {
        let owners = Vec::from_iter(hosts.iter().map(|it| json!({ "host": it, "cause": "found" })));
        json!({
            "id": format!("id-{name}"), "name": name, "epoch": 3, "owners": owners,
            "conflict": hosts.len() > 1, "displaced": [], "standbys": ["b2"], "awaited": ["b2"],
        })
    };
    match request["op"].as_str().unwrap() {
        "owners" => json!({
            "vms": [vm("web", &["a1"]), vm("db\u{1b}", &["a1", "b1"]), vm("mail", &["c1"])],
            "fenced": [
                { "name": "web", "fence": { "held": ["b2"] } },
                { "name": "db\u{1b}", "fence": { "conflict": ["a1", "b1"] } },
            ],
            "older_hosts": ["b3"],
        }),
        "status" => {
            let mut status = older_daemon(request);
            let lost =
                with(status["hosts"][0].clone(), &json!({ "name": "c1", "state": "unseen" }));
            status["hosts"].as_array_mut().unwrap().push(lost);
            status
        }
        "unfence" => json!({ "released": ["web"], "failures": ["b1 has db"] }),
        "plan-removal" => json!({
            "host": "c1", "site": "c", "peer": "key", "vms": [], "already_removed": false,
        }),
        _ => older_daemon(request),
    }
}

#[test]
fn owners_fences_and_conflicts_are_shown() {
    let mock = Mock::new(owning);
    for (command, says) in [
        ("owners", ["web a1 3 b2 -", "earlier release runs on b3"]),
        ("status", ["web is held, because b2", "1 VM with `lifeboat recover --from c1`"]),
        ("doctor", ["web on a1: after a boot it would wait for b2", "last host is upgraded"]),
    ] {
        let ended = mock.run(command);
        check(&ended, 0, &says);
        assert_eq!(ended.text.matches("[vm-conflict]").count(), 1, "{ended:?}");
        assert!(!ended.text.contains('\u{1b}'), "{ended:?}");
    }
    assert_eq!(json_of(&mock.run("status --json"))["held_vms"], json!(["web"]));
    assert_eq!(json_of(&mock.run("owners --json"))["vms"][0]["conflict"], true);
    let hold = json!({ "host": "a1", "name": "web", "awaited": ["b2"] });
    assert_eq!(json_of(&mock.run("doctor --json"))["ownership"]["held_after_boot"][0], hold);
    check(&mock.run("remove c1"), 2, &["recovered: mail;", "--from c1` still works"]);
    check(&Mock::new(older_daemon).run("owners"), 1, &["restart it"]);
}

#[test]
fn resolve_needs_confirmation_and_fails_while_a_host_is_pending() {
    let mock = Mock::new(|request| match request["keep"] == "a1" {
        _ if request["op"] == "owners" => json!({ "fenced": [], "older_hosts": [], "vms": [{
            "id": "1", "name": "db", "epoch": 3, "conflict": true, "displaced": [], "standbys": [], "awaited": [],
            "owners": [{ "host": "a1", "cause": "contested" }, { "host": "b1", "cause": "recovered" }],
        }] }),
        true => json!({ "name": "db", "kept_on": "a1", "retired_on": ["b1"], "pending_on": [] }),
        false => json!({ "name": "db", "kept_on": "b1", "retired_on": [], "pending_on": ["a1"] }),
    });
    check(&mock.run("resolve --keep a1 db"), 2, &["--yes"]);
    check(
        &mock.typing("resolve --keep a1 db", "n\n"),
        1,
        &["undefine it on b1?", "[not-confirmed]"],
    );
    check(&mock.run("resolve --keep a2 db"), 2, &["a2 is not known to own"]);
    assert!(mock.asked("op", "resolve").is_empty());
    check(&mock.typing("resolve --keep a1 db", "y\n"), 0, &["stays on a1", "undefined on b1"]);
    let pending = mock.run("resolve --keep b1 db --yes --json");
    check(&pending, 1, &["may still run on a1", "vm-conflict"]);
    assert_eq!(json_of(&pending)["pending_on"], json!(["a1"]));
}

#[test]
fn unfence_overrides_the_gate_only_if_the_daemon_cannot_decide() {
    for (mock, code, says) in
        [(Mock::new(owning), 1, "b1 has db"), (Mock::new(older_daemon), 0, "until the next boot")]
    {
        let at = mock.directory.path();
        let mut options =
            lifeboat::config::InitOptions::new("a", "127.0.0.1:7420".parse().unwrap());
        (options.run_dir, options.state_dir) = (at.into(), at.into());
        let config = lifeboat::config::init(at, "a1", &options).unwrap().config_file;
        fs::write(at.join("recoverable.json"), r#"["web", "db"]"#).unwrap();
        let lifeboat = |line: &str| {
            let words = ["--config", config.to_str().unwrap()].into_iter().chain(line.split(' '));
            run_program(&words.collect::<Vec<_>>()).unwrap()
        };
        check(&lifeboat("unfence web db --yes"), code, &["web is released", says]);
        check(&lifeboat("libvirt-hook -- db prepare begin -"), code, &[]);
    }
}

#[test]
fn a_daemon_estimates_the_evacuation_of_each_site_with_vms() {
    let sketch = Sketch { sources: 1, destinations: 1, vms: vec![4, 4], ..Sketch::default() };
    run(sketch, async |world| {
        let socket =
            lifeboat::config::Config::load(&world.cluster().host("b1")?.config())?.control_socket();
        let ask = async |local| {
            let mut client = lifeboat::control::ControlClient::connect(&socket).await?;
            client.call(&json!({ "op": "evacuation_times", "local": local })).await
        };
        let times = until("b1 knows both VMs", Duration::from_secs(30), async || {
            Ok(Some(ask(false).await?).filter(|times| times[0]["vms"] == 2))
        })
        .await?;
        ensure!(times[0]["site"] == "a" && times[1].is_null(), "{times}");
        ensure!(times[0]["duration_ms"].as_u64() > Some(0), "{times}");
        ensure!(ask(true).await? == json!([]));
        Ok(())
    });
}

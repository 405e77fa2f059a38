//! A takeover on a terminal asks once for all that it needs, and only after what can refuse it.

use std::time::Duration;

use anyhow::ensure;
use lifeboat_tests::{Ended, Sketch, run, run_at_terminal, run_program, until};
use serde_json::{Value, json};

use crate::mock::{Mock, check};

const NO_KEY: &str = "this command needs an operator's key [permission-denied]";

fn questions(ended: &Ended) -> usize {
    ended.text.matches("[y/N]").count() + ended.text.matches("to confirm:").count()
}

/// `c1` is silent too, and `a1` would not hold `db`. Without a question, both block the VMs.
fn recovering(request: &Value) -> Value {
    let (asks, acts) = (request["for_question"] == true, request["source_is_off"] == true);
    let outcome = if acts {
        "recovered"
    } else if asks {
        "planned"
    } else {
        "blocked"
    };
    let vms = ["db", "web"].map(|name| {
        json!({
            "id": format!("id-{name}"), "name": name, "from": "a1", "to": "b1", "priority": 50,
            "quiesced": false, "starts": true, "outcome": outcome, "warnings": [], "reasons": [],
        })
    });
    let needs = json!({ "silent": ["a1", "c1"], "without": ["c1"], "not_held": { "id-db": "a1" } });
    json!({ "lost_hosts": ["a1"], "vms": vms, "needs": asks.then_some(needs) })
}

#[test]
fn recover_asks_once_and_passes_on_exactly_what_it_has_asked() {
    let mock = Mock::new(recovering);
    check(&mock.run("recover --from a"), 1, &["blocked"]);
    for unasked in ["--source-is-off", "--dry-run"] {
        check(&mock.typing(&format!("recover --from a {unasked}"), "off\n"), 1, &["blocked"]);
    }
    assert!(mock.asked("for_question", true).is_empty());
    check(&mock.typing("recover --from a", "y\n"), 1, &["[not-confirmed]"]);
    assert!(mock.asked("source_is_off", true).is_empty());

    let ended = mock.typing("recover --from a", "off\n");
    let claims = [
        "has ended: a1",
        "unfenced, on: c1",
        "on a1, which would not hold them after a boot: db Type",
    ];
    check(&ended, 0, &[&["No answer from: a1, c1."], &claims[..]].concat());
    assert_eq!(questions(&ended), 1);
    let sent = &mock.asked("source_is_off", true)[0];
    let confirmed = json!([sent["without"], sent["not_held_vms"], sent["not_held"]]);
    assert_eq!(confirmed, json!([["c1"], ["id-db"], null]));
}

#[test]
fn resolve_reports_a_missing_key_before_its_question_and_names_silent_hosts() {
    let resolve = |checked: Value| {
        let mock = Mock::new(move |request| match request["op"].as_str().unwrap() {
            "owners" => json!({ "fenced": [], "older_hosts": [], "vms": [{
                "id": "1", "name": "db", "epoch": 3, "conflict": true, "displaced": [], "standbys": [], "awaited": [],
                "owners": [{ "host": "a1", "cause": "contested" }, { "host": "b1", "cause": "recovered" }],
            }] }),
            _ => checked.clone(),
        });
        mock.typing("resolve --keep a1 db", "n\n")
    };
    let (refused, asked) = (resolve(json!(NO_KEY)), resolve(json!({ "silent": ["b1"] })));
    check(&refused, 1, &[NO_KEY]);
    check(&asked, 1, &["No answer from: b1.", "[not-confirmed]"]);
    assert_eq!([&refused, &asked].map(questions), [0, 1]);
}

#[test]
fn unfence_asks_only_about_what_it_will_release() {
    let mock = Mock::new(|request| match request["op"].as_str().unwrap() {
        "owners" => json!({ "vms": [], "fenced": [], "older_hosts": [] }),
        "check_unfence" => {
            let all = [
                json!({ "name": "db", "not_held_by": "b1" }),
                json!({ "name": "mail", "refusal": "cannot release mail: a2 has it" }),
                json!({ "name": "web" }),
            ];
            let is_meant = |vm: &&Value| request["all"] == true || request["vms"][0] == vm["name"];
            json!({ "silent": ["b1"], "vms": Vec::from_iter(all.iter().filter(is_meant)) })
        }
        _ => json!({ "released": request["vms"], "failures": [] }),
    });
    let at = mock.directory.path();
    let mut options = lifeboat::config::InitOptions::new("a", "127.0.0.1:7420".parse().unwrap());
    (options.run_dir, options.state_dir) = (at.into(), at.into());
    let config = lifeboat::config::init(at, "a1", &options).unwrap().config_file;
    let words = |line: &'static str| {
        Vec::from_iter(["--config", config.to_str().unwrap()].into_iter().chain(line.split(' ')))
    };
    let sent = || {
        json!(Vec::from_iter(
            mock.asked("op", "unfence").iter().map(|it| json!([it["vms"], it["not_held"]]))
        ))
    };

    let refused = run_at_terminal(&words("unfence mail"), "y\n").unwrap();
    check(&refused, 1, &["a2 has it"]);
    check(&run_at_terminal(&words("unfence --all"), "n\n").unwrap(), 1, &["[not-confirmed]"]);
    for wrong in ["unfence --all", "unfence --all web --yes", "unfence --yes"] {
        check(&run_program(&words(wrong)).unwrap(), 2, &[]);
    }
    assert_eq!(sent(), json!([]));

    let all = run_at_terminal(&words("unfence --all"), "y\n").unwrap();
    let says =
        ["No answer from: b1.", "Nothing will start db on b1", "Let db, web start", "a2 has it"];
    check(&all, 1, &says);
    assert_eq!([&refused, &all].map(questions), [0, 1]);
    // --yes does not stand for --not-held.
    check(&run_program(&words("unfence --all --yes")).unwrap(), 1, &["a2 has it"]);
    assert_eq!(sent(), json!([[["web"], false], [["db"], true], [["db", "web"], false]]));
}

#[test]
fn declare_dead_is_refused_before_its_question_which_covers_a_silent_site() {
    run(Sketch { vms: vec![8], sources: 1, destinations: 1, ..Sketch::default() }, async |world| {
        let declare = ["cancel", "--declare-dead", "a1"];
        let alive = world.lifeboat_at_terminal("b1", &declare, "y\n")?;
        check(&alive, 1, &["[host-alive]"]);
        world.cluster_mut().kill_host("a1")?;
        until("only the silent site is in the way", Duration::from_secs(30), async || {
            let unasked = world.lifeboat("b1", &[&declare[..], &["--yes"]].concat())?;
            Ok(unasked.text.contains("add --whole-site").then_some(()))
        })
        .await?;
        let dead = world.lifeboat_at_terminal("b1", &declare, "y\n")?;
        check(&dead, 0, &["No answer from: a1.", "All of site a is silent", "b1 declared a1 dead"]);
        ensure!([&alive, &dead].map(questions) == [0, 1], "{alive:?} {dead:?}");
        Ok(())
    });
}

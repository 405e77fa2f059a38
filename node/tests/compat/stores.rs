//! The journals among the stores of each release. Each JSON store is tested in its own module.

use std::fs;

use lifeboat_protocol::{Config, Directory, Incarnation, Instant, Node, NodeId};
use lifeboat_store::testing::released;
use serde_json::{Value, json};

#[test]
fn stored_journals_keep_their_amendments_and_savings() {
    let report: Value =
        serde_json::from_slice(&fs::read(released("a1/report.json")).unwrap()).unwrap();
    let hosts = [("a1", "A"), ("b1", "B")].map(|(name, site)| (name.to_owned(), site.to_owned()));
    for (host, _) in &hosts {
        let (_dir, _, records) = crate::journal::open(&format!("stores-deba3da/{host}"));
        let (now, directory) = (Instant(10_000_000_000), Directory::new(&hosts, &[]).unwrap());
        let (me, life) = (NodeId::of(host), Incarnation(1 << 60));
        let node = Node::new(now, me, life, Config::default(), directory, &records).unwrap();
        let [view] = &node.evacuations_view(now)[..] else { panic!("one evacuation is expected") };
        assert_eq!(json!(view.deadline.unwrap().as_millis()), report["evacuation"]["deadline_ms"]);
        assert_ne!(node.selection(view.id), &Default::default());
        let savings = node.savings_view(view.id);
        assert_eq!((node.outcomes_view(view.id).len(), savings.len()), (2, 2), "{host}");
        for (vm, saved) in savings {
            let expected = &report["savings"]["vms"][vm.to_string()];
            assert_eq!(expected["zero_bytes"], saved.zero_bytes);
            assert_eq!(expected["deduplicated_bytes"], saved.deduplicated_bytes);
            assert_eq!(expected["compressed_bytes"], saved.compressed_bytes);
        }
    }
}

#[test]
fn stored_journals_keep_their_ownership_records() {
    let hosts = [("a1", "A"), ("b1", "B")].map(|(name, site)| (name.to_owned(), site.to_owned()));
    let answers = |release| [(release, "a1", "owners-a1"), (release, "b1", "owners")];
    for (release, host, answer) in ["11e0f5e7", "224fcb66", "552b6ca3"].map(answers).concat() {
        let answer = crate::journal::fixture(&format!("stores-{release}/answers/{answer}.json"));
        let answer: Value = serde_json::from_slice(&fs::read(answer).unwrap()).unwrap();
        let (_dir, _, records) = crate::journal::open(&format!("stores-{release}/{host}"));
        let (now, directory) = (Instant(10_000_000_000), Directory::new(&hosts, &[]).unwrap());
        let (me, life) = (NodeId::of(host), Incarnation(1 << 60));
        let node = Node::new(now, me, life, Config::default(), directory, &records).unwrap();

        let (views, expected) = (node.owners_view(), answer["vms"].as_array().unwrap());
        assert_eq!((views.len(), expected.len()), (3, 3), "{host}");
        for vm in expected {
            let view = views.iter().find(|view| vm["name"] == view.name).unwrap();
            let [(owner, _)] = &view.owners[..] else { panic!("{view:?}") };
            assert_eq!(
                json!([owner, view.epoch, view.standbys]),
                json!([vm["owners"][0]["host"], vm["epoch"], vm["standbys"]]),
                "{host}"
            );
        }
        assert_eq!(node.recoveries().count(), 1, "{host}");
    }
}

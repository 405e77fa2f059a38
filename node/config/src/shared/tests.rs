use std::path::Path;

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore, SeedableRng},
};

use super::*;
use crate::{identity::NodeIdentity, members::Stored};

fn source(more: &str) -> Source {
    let node = |site, port| {
        format!(
            "[[node]]\nname = '{site}1'\nsite = '{site}'\npeer = '{}'\naddress = '10.0.0.1:{port}'\n",
            libp2p::PeerId::random()
        )
    };
    Source::check(
        Path::new("/f"),
        &format!("name = 'a1'\n{}{}{more}", node("a", 1), node("b", 2)),
        |_, _| Vec::new(),
    )
    .unwrap()
}

fn set(log: &mut Log, unix_ms: u64, pairs: &str) -> Values {
    let values = Values::from_iter(
        pairs
            .split(' ')
            .map(|it| it.split_once('=').unwrap())
            .map(|(key, it)| (key.into(), Some(it.into()))),
    );
    log.insert(Entry::sign(
        log.change("root on a1".into(), values.clone()),
        unix_ms,
        &NodeIdentity::generate(),
    ));
    values
}

#[test]
fn the_file_goes_before_the_site_and_that_before_the_cluster() {
    let mut log = Log::default();
    set(
        &mut log,
        1,
        "site.a.power.ups=x,y site.b.power.restart=always link.a.b.ceiling=1Gbit/s link.a.b.reserve=9%",
    );
    set(
        &mut log,
        2,
        "power.ups=z mapping.b.bridges.eth0.7=br1 hook.command=/bin/true confine.paths=/etc",
    );
    set(&mut log, 3, "link.a.b.initial=500Mbit/s");
    let merged = source("[[link]]\nfrom = 'a'\nto = 'b'\nceiling = '8Mbit/s'")
        .with_shared(&Stored::default(), &log);
    let mut values = flatten(&merged.source.text).unwrap();
    values.retain(|key, _| key.contains('.'));
    assert_eq!(
        Vec::from_iter(values.iter().map(|(key, it)| format!("{key}={it}"))),
        [
            "link.a.b.ceiling=8Mbit/s",
            "link.a.b.reserve=9%",
            "mapping.b.bridges.\"eth0.7\"=br1",
            "power.ups=x,y"
        ]
    );
    assert_eq!(
        Vec::from_iter(merged.skipped.keys()),
        ["confine.paths", "hook.command", "link.a.b.initial"]
    );
}

#[test]
fn a_shared_runtime_replaces_only_an_unknown_one() {
    let mut log = Log::default();
    set(&mut log, 1, "host.runtime=20m");
    for (own, seconds, listed) in [("unknown", 1200, 0), ("5m", 300, 1)] {
        let local = source(&format!("[host]\nruntime = '{own}'"));
        let merged = local.with_shared(&Stored::default(), &log).source;
        assert_eq!(merged.config.host.runtime.map(|it| it.as_secs()), Some(seconds));
        assert_eq!(super::set_in_file(&local.text).len(), listed);
    }
}

#[test]
fn a_comma_between_days_does_not_end_an_entry_of_a_schedule() {
    let (setting, mut file) =
        ("replication.schedule".parse::<Setting>().unwrap(), toml::Table::new());
    setting.add_to(&mut file, "sat,sun 08:00-18:00 1Mbit/s, mon, wed 09:00-10:00 2 Mbit/s");
    assert_eq!(
        file["replication"]["schedule"],
        toml::Value::from(vec!["sat,sun 08:00-18:00 1Mbit/s", "mon,wed 09:00-10:00 2 Mbit/s"])
    );
}

#[test]
fn a_change_is_checked_for_other_sites_and_behind_this_hosts_file() {
    for (pairs, expected) in [
        ("site.b.power.evacuate_after=2m site.b.power.evacuate_to=a", None),
        ("site.a.power.evacuate_after=2m site.a.power.evacuate_to=b", Some("has no ups")),
        ("site.b.power.evacuate_after=2m", Some("evacuate_to")),
        ("replication.ceiling=fast", Some("fast")),
        ("site.c.power.ups=x", Some("site c")),
        ("link.a.c.ceiling=1Gbit/s", Some("no host is in a site")),
        ("monitoring.listen=0.0.0.0:7420", Some("that port")),
        ("monitoring.listen=0.0.0.0:7422", None),
        ("protect.to=b", Some("--site")),
        ("site.b.protect.to=b", Some("another site")),
        ("site.b.storage.survives=pool:ceph,/mnt/metro", None),
        ("site.b.storage.survives=ceph", Some("pool:NAME")),
        ("site.b.storage.survives=all,none", Some("beside other entries")),
        ("storage.directories=/etc", Some("cannot be shared")),
        ("routes.command=/bin/true", Some("cannot be shared")),
        ("hook.command=/bin/true", Some("for security")),
        ("confine.paths=/", Some("edit [confine] in each host's own file")),
        ("site.a.host.runtime=20m", None),
        ("host.runtime=20", Some("no unit")),
        ("host.nic=1Gbit/s", Some("cannot be shared")),
    ] {
        let mut log = Log::default();
        let values = set(&mut log, 1, pairs);
        let found = source("[replication]\nceiling = '1Mbit/s'")
            .check_change(&Stored::default(), &log, &values)
            .err();
        assert_eq!(
            found.as_ref().map(|why| expected.is_some_and(|it| why.contains(it))),
            expected.map(|_| true),
            "{pairs}: {found:?}"
        );
    }
}

#[test]
fn with_any_clocks_a_change_wins_or_is_replaced_knowingly_or_is_reported() {
    for seed in 0..30 {
        let (mut random, mut hosts) =
            (Xoshiro256PlusPlus::seed_from_u64(seed), vec![Log::default(); 3]);
        let (mut unseen, mut draw) = (Vec::<String>::new(), |below: u64| random.next_u64() % below);
        for step in 0..20 {
            let (theirs, log) = (hosts[draw(3) as usize].clone(), &mut hosts[draw(3) as usize]);
            Vec::from(theirs).into_iter().for_each(|it| log.insert(it));
            let (key, value) = (format!("k{}", draw(2)), format!("<{step}>"));
            unseen.retain(|old| {
                log.latest().get(&*key).is_none_or(|all| all.iter().all(|it| it.value != Some(old)))
            });
            set(log, draw(5), &format!("{key}={value}"));
            assert_eq!(
                Vec::from_iter(log.latest()[&*key].iter().map(|it| it.value)),
                [Some(&*value)]
            );
            unseen.push(value);
        }
        let all = Log::from(Vec::from_iter(hosts.into_iter().flat_map(Vec::from)));
        unseen.retain(|value| all.latest().values().all(|it| it[0].value != Some(value)));
        assert_eq!(all.losses().len(), unseen.len(), "seed {seed}");
        assert!(unseen.iter().all(|value| all.losses().concat().contains(value)), "seed {seed}");
    }
}

#[test]
fn the_first_format_opens_whole() {
    let (top, text) = (tempfile::tempdir().unwrap(), include_str!("settings-1.json"));
    std::fs::write(top.path().join("settings.json"), text).unwrap();
    let stored: serde_json::Value = serde_json::from_str(text).unwrap();
    let log: Log =
        store::require(top.path(), serde_json::from_value(stored["owner"].clone()).unwrap())
            .unwrap();
    assert_eq!(serde_json::to_value(&log).unwrap(), stored["data"]);
    let entries = Vec::from(log.clone());
    assert!(entries.iter().all(Entry::is_authentic));
    assert_eq!(log.approved_by(&entries.iter().map(|it| it.by).collect()), log.changes());
    assert_eq!(log.latest()["replication.ceiling"][0].value, Some("20Mbit/s"));
}

#[test]
fn the_manuals_example_is_valid() {
    Config::parse(Path::new("/f"), include_str!("../../../../docs/lifeboat.toml")).unwrap();
}

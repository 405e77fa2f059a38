//! The worked examples do what they are said to show.

use std::{collections::BTreeMap, path::Path};

use lifeboat_sim_net::r#virtual::{
    World,
    report::Report,
    scenario::{self, Scenario, Spec},
};

fn run(name: &str, seed: u64) -> Report {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios").join(name);
    let mut scenario = scenario::read(&path).unwrap_or_else(|error| panic!("{error}"));
    scenario.seed = seed;
    report(&scenario)
}

fn report(scenario: &Scenario) -> Report {
    let spec = Spec::from(scenario.clone()).with_permits();
    let mut world = World::from_spec(&spec).expect("a good scenario");
    let ended = world.run();
    world.report(&ended)
}

/// One VM of 512 MiB that leaves over a link of 400 Mbit/s: `link` and `more` are added.
fn one_vm(link: &str, more: &str) -> Scenario {
    let text = format!(
        "limit = \"5m\"\n\
         [[host]]\nname = \"a1\"\nsite = \"a\"\n[[host]]\nname = \"b1\"\nsite = \"b\"\nmemory = \"1GiB\"\n\
         [[link]]\nfrom = \"a\"\nto = [\"b\"]\ncapacity = \"400Mbit/s\"\n{link}\n\
         [[vm]]\nname = \"web\"\nhost = \"a1\"\nmemory = \"512MiB\"\n\
         [[evacuation]]\nfrom = [\"a\"]\nto = [\"b\"]\ninitiator = \"a1\"\n{more}"
    );
    scenario::parse(&text).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn a_failed_attempt_counts_as_its_vms_time() {
    let fails =
        "[[fault]]\nat = \"16s\"\nkind = \"hypervisor_down\"\nhost = \"a1\"\nlasting = \"1s\"";
    let report = report(&one_vm("", fails));
    assert!(report.bytes_wasted > 0.0, "it is tried twice: {report:?}");
    assert!(report.mean_individual_s > report.total_s - 1.0, "{report:?}");
}

#[test]
fn nothing_is_faster_than_its_bound_beside_production() {
    let report = report(&one_vm("production = \"390Mbit/s\"", ""));
    assert!(report.total_s > report.bound_total_s, "{report:?}");
}

#[test]
fn a_cut_that_is_not_healed_lasts() {
    let cut = "[[fault]]\nat = \"8s\"\nkind = \"cut\"\nfrom = [\"a\"]\nto = [\"b\"]";
    assert_eq!(report(&one_vm("", cut)).arrived, 0);
}

/// The room that its own copy takes is no excuse.
#[test]
fn a_vm_that_is_stuck_half_way_is_objected_to() {
    let report = report(&one_vm("loss_ppm = 1000000", ""));
    assert_eq!(report.ended, "leaves", "{:?}", report.violation);
}

#[test]
fn a_group_ends_at_one_site_although_all_its_hosts_choose_at_once() {
    for seed in 1..=5 {
        let report = run("groups.toml", seed);
        assert_eq!(report.ended, "done", "seed {seed}");
        let mut sites: BTreeMap<&str, Vec<char>> = BTreeMap::new();
        for vm in &report.vms {
            let (group, _) = vm.name.split_once('-').expect("the group's name comes first");
            let site = vm.to.as_ref().and_then(|host| host.chars().next()).expect("it arrived");
            sites.entry(group).or_default().push(site);
        }
        for (group, sites) in &sites {
            assert!(
                sites.windows(2).all(|two| two[0] == two[1]),
                "seed {seed}, {group}: {sites:?}"
            );
        }
        assert_ne!(sites["shop"][0], sites["mail"][0], "seed {seed}: one link did nothing");
    }
}

/// Each VM reaches a fifth of the link, so long is the round trip.
#[test]
fn one_host_has_as_many_vms_under_way_as_fill_the_link() {
    let vms: String = (1..=12)
        .map(|number| format!("[[vm]]\nname = \"vm{number}\"\nhost = \"a1\"\nmemory = \"4GiB\"\n"))
        .collect();
    let text = format!(
        "limit = \"10m\"\n\
         [[host]]\nname = \"a1\"\nsite = \"a\"\nnic = \"20Gbit/s\"\n\
         [[host]]\nname = \"b1\"\nsite = \"b\"\nnic = \"20Gbit/s\"\n\
         [[link]]\nfrom = \"a\"\nto = [\"b\"]\ncapacity = \"8Gbit/s\"\nrtt = \"350ms\"\ninitial = \"8Gbit/s\"\n\
         window = \"4MiB\"\nstreams = 16\n{vms}\
         [[evacuation]]\nfrom = [\"a\"]\nto = [\"b\"]\ninitiator = \"a1\"\n"
    );
    let report = report(&scenario::parse(&text).unwrap_or_else(|error| panic!("{error}")));
    let times: Vec<(f64, f64)> =
        report.vms.iter().filter_map(|vm| vm.start_s.zip(vm.finish_s)).collect();
    assert_eq!(times.len(), 12, "{report:?}");
    let beside =
        |at: f64| times.iter().filter(|(start, finish)| *start <= at && at < *finish).count();
    let most = times.iter().map(|(start, _)| beside(*start)).max();
    assert!(most >= Some(5), "{most:?} at a time: {times:?}");
}

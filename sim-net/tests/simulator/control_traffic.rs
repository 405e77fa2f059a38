//! Control messages cost in the simulator what they cost between real daemons.

use std::fmt::Write as _;

use lifeboat_sim_net::r#virtual::{World, scenario::parse_spec};

const SECOND: u64 = 1_000_000_000;

/// Two sites of `hosts` hosts each. The first has 16 small VMs, which leave at 55 s.
fn cluster(hosts: usize, capacity: &str) -> World {
    let mut text = format!(
        r#"link = [{{ from = "a", to = ["b"], capacity = "{capacity}", initial = "{capacity}", rtt = "30ms" }}]
        evacuation = [{{ from = ["a"], to = ["b"], initiator = "a0", at = "55s" }}]
        "#
    );
    for (site, number) in
        ["a", "b"].into_iter().flat_map(|site| (0..hosts).map(move |number| (site, number)))
    {
        writeln!(text, "[[host]]\nname = \"{site}{number}\"\nsite = \"{site}\"").unwrap();
    }
    for number in 0..16 {
        let host = number % hosts;
        writeln!(text, "[[vm]]\nname = \"vm{number}\"\nhost = \"a{host}\"\nmemory = \"16MiB\"")
            .unwrap();
    }
    World::from_spec(&parse_spec(&text).unwrap().with_permits()).unwrap()
}

/// The figures are what real daemons sent by request-response in one direction of a shaped link, from 45 to 55 s after their start.
/// By then the connections made during start-up have closed.
#[test]
fn idle_traffic_is_within_a_factor_of_1_25_of_real_daemons() {
    for (hosts, real_mbit) in [(8, 0.077), (17, 0.086)] {
        let mut world = cluster(hosts, "50Mbit/s");
        world.run_until(45 * SECOND);
        let before = world.control_bytes();
        world.run_until(55 * SECOND - 1);
        let mbit = (world.control_bytes() - before) * 8.0 / 1e6 / 10.0;
        println!("{hosts} + {hosts} hosts: {mbit:.3} Mbit/s, real {real_mbit}");
        assert!(
            (0.8..1.25).contains(&(mbit / real_mbit)),
            "{hosts} + {hosts} hosts: {mbit} Mbit/s"
        );
    }
}

#[test]
fn migrations_and_messages_together_fit_a_thin_link() {
    let capacity = 4e6 / 8.0;
    let mut world = cluster(8, "4Mbit/s");
    world.run_until(100 * SECOND);
    let before = (world.carried_bytes(), world.control_bytes());
    world.run_until(200 * SECOND);
    let data = (world.carried_bytes() - before.0) / 100.0 / capacity;
    let control = (world.control_bytes() - before.1) / 100.0 / capacity;
    println!("data {data}, control {control}");
    assert!(control > 0.05 && data > 0.5, "data {data}, control {control}");
    assert!(data + control < 1.002, "data {data}, control {control}");
}

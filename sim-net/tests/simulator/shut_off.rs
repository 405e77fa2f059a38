//! The disk of a shut-off VM crosses the link, and the VM arrives whatever breaks on its way, and whenever.

use lifeboat_sim_net::r#virtual::{World, scenario};

/// Its disk takes the link two seconds; its destination has no memory for it.
const WORLD: &str = r#"
host = [{ name = "a1", site = "a", memory = "16GiB" }, { name = "b1", site = "b", memory = "1GiB" }]
link = [{ from = "a", to = ["b"], capacity = "400Mbit/s", initial = "400Mbit/s", rtt = "100ms" }]
vm = [{ name = "stored", host = "a1", memory = "8GiB", disk = "100MB", state = "shut_off" }]
evacuation = [{ from = ["a"], to = ["b"], at = "6s", initiator = "a1" }]
"#;

/// Runs it with more lines, in which no check objects and the VM arrives. Returns the bytes that were sent.
fn sent(more: &str) -> f64 {
    let spec = scenario::parse_spec(&format!("{WORLD}{more}")).unwrap().with_permits();
    let mut world = World::from_spec(&spec).unwrap();
    let ended = world.run();
    let report = world.report(&ended);
    assert_eq!(report.violation, None, "{more}");
    assert_eq!(report.arrived, 1, "{more}");
    report.bytes_sent
}

#[test]
fn its_disk_is_sent_and_its_memory_is_not() {
    assert_eq!((sent("") / 1e6).round(), 100.0);
}

#[test]
fn it_arrives_whatever_dies_on_its_way() {
    let mut most: f64 = 0.0;
    for kind in ["'crash'", "'kill_carrier'", "'hypervisor_down'\nlasting = '2s'"] {
        for host in ["a1", "b1"] {
            for at in (6300..10_500).step_by(100) {
                let fault = format!("[[fault]]\nat = '{at}ms'\nhost = '{host}'\nkind = {kind}");
                let sent = sent(&format!("calm = '13s'\n{fault}"));
                assert!(sent > 99e6, "{fault}");
                most = most.max(sent);
            }
        }
    }
    assert!(most > 199e6, "no attempt failed at its very end");
}

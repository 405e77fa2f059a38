//! More has to leave than the time allows: a deadline, or a host that runs on batteries.

use std::time::Duration;

use anyhow::ensure;
use lifeboat::api::{PlanInfo, Request, Terms};
use lifeboat_tests::{Sketch, run, until};

/// It takes the link about half a minute.
fn sketch() -> Sketch {
    Sketch { vms: vec![32; 6], capacity: 40, ..Sketch::default() }
}

#[test]
fn who_misses_the_deadline_is_named_before_and_leaves_after_it() {
    run(sketch(), async |world| {
        world.tokens_can_be_granted().await?;
        let words = ["evacuate", "--from", "a", "--to", "b", "--deadline", "10s", "--yes"];
        let ended = world.lifeboat("a1", &words)?;
        let all = ["6 of 6 VMs arrived", "after the deadline of 10s"];
        ensure!(all.iter().all(|words| ended.text.contains(words)), "{ended:?}");
        let named = ended.text.find("[deadline-at-risk]");
        ensure!(named.is_some_and(|at| Some(at) < ended.text.find(all[1])), "{ended:?}");
        world.all_arrive_intact(Duration::from_secs(1)).await
    });
}

#[test]
fn a_host_on_batteries_is_emptied_first() {
    // The VMs of a2 are the larger ones, so without its battery they would go last.
    let sketch = Sketch { vms: [28, 32].repeat(3), ..sketch() };
    run(sketch, async |world| {
        // The order counts full sizes, 20 s for a2, and puts a VM last if it would miss the battery's end.
        world.set("a2", "[host]\n", "[host]\nruntime = \"35s\"\n")?;
        world.tokens_can_be_granted().await?;
        let terms = Terms { from: vec!["a".into()], to: vec!["b".into()], deadline_ms: None };
        let limited = |plan: &PlanInfo| {
            let of = |host: &str| plan.vms.iter().filter(|vm| vm.from == host).collect::<Vec<_>>();
            let power = |limit: Option<&str>| limit == Some("power");
            let all_known = of("a1").len() == 3 && of("a2").len() == 3;
            all_known && of("a2").iter().all(|vm| power(vm.limit.as_deref()))
        };
        until("the plan counts with its power", Duration::from_secs(20), async || {
            let plan = world.cluster().ask("a1", &Request::Plan(terms.clone())).await?;
            Ok(limited(&plan).then_some(()))
        })
        .await?;
        let id = world.evacuate("a1").await?;
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        let report = world.done("b1", &id, Duration::from_secs(10)).await?;
        let last = |host: &str| {
            let left = report.arrived.iter().filter(|one| one.from == host);
            left.map(|one| one.end_ms).max()
        };
        ensure!(last("a2") < last("a1"), "{:?}", report.arrived);
        Ok(())
    });
}

//! A guest that rewrites its memory faster than the link carries it.

use std::time::Duration;

use anyhow::ensure;
use lifeboat_tests::{Sketch, run, tell};
use serde_json::json;

const LONGER_PAUSE_MS: u64 = 400;

#[test]
fn it_is_paused_and_the_rest_copied_if_its_policy_allows_that() {
    // Its working set takes more than two seconds, and it rewrites that in less than one.
    let sketch = Sketch {
        sources: 1,
        destinations: 1,
        vms: vec![24],
        dirty_rate: 30_000_000,
        working_set: 12,
        capacity: 40,
        policy: json!({
            "auto_converge": false,
            "max_downtime_escalated_ms": LONGER_PAUSE_MS,
            "stop_and_copy": true,
        }),
        ..Sketch::default()
    };
    run(sketch, async |world| {
        let id = world.evacuate("a1").await?;
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        let does_not = "does not converge after";
        world.told("a1", "vm", &[does_not, "allowing up to 400 ms of downtime"]).await?;
        world.told("a1", "vm", &[does_not, "pausing it to copy the rest"]).await?;
        let report = world.done("b1", &id, Duration::from_secs(10)).await?;
        let pause = report.arrived.first().and_then(|one| one.downtime_ms);
        tell(&format!("never converges: it stood still for {pause:?} ms"));
        ensure!(pause.is_some_and(|pause| pause > LONGER_PAUSE_MS), "{report:?}");
        Ok(())
    });
}

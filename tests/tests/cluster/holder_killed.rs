//! The node that holds most of the link's tokens loses its daemon.

use std::time::Duration;

use anyhow::Context;
use lifeboat_tests::{Sketch, run, tell, until};

#[test]
fn its_tokens_go_to_the_others_and_it_comes_back() {
    let sketch = Sketch { capacity: 100, ..Sketch::default() };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let traffic = world.watch_traffic();
        let id = world.evacuate("b1").await?;
        world.flowing(4 << 20).await?;
        // The senders' state reaches b1 a little after their first bytes.
        let holder = until("b1 shows a sender", Duration::from_secs(5), async || {
            let status = world.status("b1").await?;
            let link =
                status.links.iter().find(|link| link.name == "a>b").context("no link a>b")?;
            Ok(link.senders.iter().max_by_key(|sender| sender.tokens).map(|one| one.host.clone()))
        })
        .await?;
        world.cluster_mut().kill_node(&holder)?;
        world.told("b1", "member", &[&holder, "[host-unreachable]"]).await?;
        world.cluster_mut().start_node(&holder)?;
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        world.done("b1", &id, Duration::from_secs(10)).await?;
        let gap = traffic.longest_gap();
        tell(&format!("holder {holder} killed: {gap}"));
        Ok(())
    });
}

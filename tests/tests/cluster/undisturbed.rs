//! Nothing goes wrong.

use std::time::Duration;

use anyhow::{Context, ensure};
use lifeboat::api::Request;
use lifeboat_tests::{Sketch, run, tell};

#[test]
fn all_arrive_once_and_intact() {
    run(Sketch::default(), async |world| {
        world.tokens_can_be_granted().await?;
        let traffic = world.watch_traffic();
        let id = world.evacuate("a1").await?;
        world.all_arrive_intact(Duration::from_secs(60)).await?;
        let report = world.done("b1", &id, Duration::from_secs(10)).await?;
        ensure!(report.arrived.len() == 6, "{:?}", report.arrived);
        ensure!(report.arrived.iter().all(|one| one.attempts == 1), "{:?}", report.arrived);
        let measures = report.measures.context("there are arrivals")?;
        let full: serde_json::Value =
            world.cluster().ask("b1", &Request::Report { id: None }).await?;
        let savings = &full["savings"];
        ensure!(savings["vms"].as_object().is_some_and(|vms| vms.len() == 6), "{savings}");
        ensure!(savings["total"]["compressed_bytes"] == measures.bytes_saved, "{savings}");
        let ratio = |value: u64, bound: u64| {
            Duration::from_millis(value).as_secs_f64() / Duration::from_millis(bound).as_secs_f64()
        };
        let sent = measures.bytes_sent.context("the sources told what they sent")?;
        let pause = measures.max_downtime_ms.context("the sources told of their pauses")?;
        let link = world.capacity();
        tell(&format!(
            "undisturbed: {} MiB crossed the link at {:.0} % of its capacity; it is taken to carry \
             {} Mbit/s and carries {} Mbit/s",
            traffic.bytes() >> 20,
            100.0 * traffic.share_used(Duration::from_millis(measures.total_ms)),
            measures.capacity_bytes_per_sec / 125_000,
            link,
        ));
        tell(&format!(
            "undisturbed: total {} ms, {:.2} x bound; individual {:.2} x bound; score {:.2}; \
             {} MiB needed, {} MiB sent; longest pause {pause} ms, {:.0} ms as the hypervisors say; {}",
            measures.total_ms,
            ratio(measures.total_ms, measures.bound_total_ms),
            ratio(measures.mean_individual_ms, measures.bound_individual_ms),
            measures.score,
            measures.bytes_needed >> 20,
            sent >> 20,
            world.longest_pause().await?,
            traffic.longest_gap(),
        ));
        Ok(())
    });
}

/// Much of such a migration lies after the last periodic sample of the carrier's counters.
#[test]
fn the_shortest_migrations_are_counted_whole() {
    let (vms, round_trip) = (vec![1; 100], 0.0);
    run(
        Sketch { sources: 1, vms, round_trip, capacity: 1000, ..Sketch::default() },
        async |world| {
            let id = world.evacuate("a1").await?;
            world.all_arrive_intact(Duration::from_secs(180)).await?;
            let report = world.done("a1", &id, Duration::from_secs(10)).await?;
            ensure!(report.arrived.len() == 100);
            for one in report.arrived {
                // About half of each guest is random.
                ensure!(one.bytes_sent >= Some(300 << 10), "{one:?}");
            }
            Ok(())
        },
    );
}

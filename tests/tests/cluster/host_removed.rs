//! A host is deleted from the configuration while its VM still runs.

use std::time::Duration;

use anyhow::{Context, ensure};
use lifeboat_tests::{Sketch, run, until};

#[test]
fn its_vm_is_not_reported_as_lost() {
    let sketch = Sketch {
        sources: 2,
        destinations: 1,
        vms: vec![64, 64],
        capacity: 40,
        ..Sketch::default()
    };
    run(sketch, async |world| {
        let id = world.evacuate("a1").await?;
        world.flowing(8 << 20).await?;
        world.lifeboat("a1", &["cancel", "--abort", &id[..6]])?;
        until("b1 knows of the abort", Duration::from_secs(10), async || {
            Ok((world.evacuation("b1", &id).await?.state == "aborted").then_some(()))
        })
        .await?;
        let config = std::fs::read_to_string(world.cluster().host("b1")?.config())?;
        let from = config.find("[[node]]\nname = \"a2\"").context("a2 is listed")?;
        let entry: String = config[from..].split_inclusive('\n').take(5).collect();
        world.set("b1", &entry, "")?;
        let status = until("b1 misses the VM", Duration::from_secs(30), async || {
            let text = world.lifeboat("b1", &["status"])?.text;
            ensure!(!text.contains("boot them"), "{text}");
            Ok(text.contains("no longer in the configuration").then_some(text))
        })
        .await?;
        ensure!(status.contains("may still run there"), "{status}");
        Ok(())
    });
}

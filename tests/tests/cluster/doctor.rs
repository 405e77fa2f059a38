//! `lifeboat doctor` on a healthy cluster, with a dead host, and without a daemon.

use std::time::Duration;

use anyhow::ensure;
use lifeboat_tests::{Sketch, run, until};

#[test]
fn doctor_exits_0_only_if_everything_is_ready() {
    run(Sketch { destinations: 2, vms: vec![16, 16], ..Sketch::default() }, async |world| {
        until("all is ready", Duration::from_secs(30), async || {
            let ended = world.lifeboat("a1", &["doctor"])?;
            Ok((ended.code == Some(0) && ended.text.contains("VMs ready: 2 of 2")).then_some(()))
        })
        .await?;
        world.cluster_mut().kill_node("b2")?;
        world.told("a1", "member", &["b2", "[host-unreachable]"]).await?;
        for (host, words, code, says) in [
            ("a1", &["doctor"][..], 1, "b2 is unreachable [host-unchecked]"),
            ("b2", &["doctor", "--json"], 1, r#""code": "daemon-down""#),
            ("a1", &["doctor", "--to", "nowhere"], 2, "there is no site"),
        ] {
            let ended = world.lifeboat(host, words)?;
            ensure!(ended.code == Some(code) && ended.text.contains(says), "{ended:?}");
        }
        Ok(())
    });
}

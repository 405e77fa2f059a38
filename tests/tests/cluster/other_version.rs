//! A listed host that runs a release with an unsupported wire version.

use std::{net::SocketAddr, time::Duration};

use lifeboat::{
    config::Config,
    identity::NodeIdentity,
    transport::{self, Limits, Peer},
};
use lifeboat_tests::{Sketch, run, until};

/// Older than any release.
const OLD: u8 = 11;

#[test]
fn status_names_a_host_that_does_not_negotiate() {
    let sketch = Sketch { sources: 2, destinations: 1, vms: vec![8], ..Sketch::default() };
    run(sketch, async |world| {
        world.cluster_mut().kill_node("a2")?;
        world.cluster_mut().kill_carrier("a2")?;
        let config = Config::load(&world.cluster().host("b1")?.config())?;
        let (peer_id, addresses) = (config.own_node().peer, vec![config.listen]);
        let peers = vec![Peer { name: "b1".to_owned(), peer_id, addresses }];
        let key = NodeIdentity::load(&world.host_directory("a2").join("node.key"))?;
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let (old, _events, _) =
            transport::start(key.keypair(), "a2", peers, listen, Limits::default()).await?;
        let status = until("b1 names a2", Duration::from_secs(30), async || {
            // An empty direct message makes the connection; release 0.1.0 broadcasts its heartbeats.
            old.send("b1", Vec::new());
            tokio::time::sleep(Duration::from_millis(100)).await;
            old.broadcast(vec![OLD]);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let text = world.lifeboat("b1", &["status", "--json"])?.text;
            Ok(text.contains("[version-incompatible]").then_some(text))
        })
        .await?;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        assert_eq!(status["incompatible_wire_versions"], serde_json::json!({ "a2": OLD }));
        Ok(())
    });
}

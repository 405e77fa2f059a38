//! In a large cluster, nodes connect only when they have something to send.

use super::*;

#[tokio::test]
async fn a_large_cluster_connects_for_a_message_and_disconnects_when_idle() {
    let others: Vec<Peer> = (0..32).map(|number| expected(&format!("n{number}")).1).collect();
    let bystander = TcpListener::bind(ANY_PORT).await.unwrap();
    let idle = Peer { addresses: vec![bystander.local_addr().unwrap()], ..expected("idle").1 };
    let limits = Limits { silence: Duration::from_secs(1), ..Limits::default() };
    let (identity, peer) = expected("b");
    let listed = |peer| others.iter().chain([peer, &idle]).collect::<Vec<&Peer>>();
    let key = NodeIdentity::generate();
    let mut a = Node::start_with("a", key, ANY_PORT, &listed(&peer), limits.clone()).await;
    let a_peer = a.peer.clone();
    let mut b = Node::start_with("b", identity, ANY_PORT, &listed(&a_peer), limits).await;

    for message in [b"first", b"again"] {
        b.transport.send("a", message.to_vec());
        a.until_received("b", message, false).await;
        b.until_down("a").await;
    }
    assert!(timeout(Duration::ZERO, bystander.accept()).await.is_err(), "an idle peer was dialled");
}

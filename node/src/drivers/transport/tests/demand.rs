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

#[tokio::test]
async fn a_large_cluster_relays_on_request_and_the_answer_comes_back() {
    let others: Vec<Peer> = (0..32).map(|number| expected(&format!("n{number}")).1).collect();
    let ((a_key, a_cut), (b_key, b_cut)) = (expected("a"), expected("b"));
    let listed = |peers: [_; 2]| others.iter().chain(peers).collect::<Vec<&Peer>>();
    let start = async |name, key, peers| {
        Node::start_with(name, key, ANY_PORT, &listed(peers), Limits::default()).await
    };
    let mut third = start("c", NodeIdentity::generate(), [&a_cut, &b_cut]).await;
    let third_peer = third.peer.clone();
    let mut a = start("a", a_key, [&b_cut, &third_peer]).await;
    let mut b = start("b", b_key, [&a_cut, &third_peer]).await;
    for (name, node) in [("a", &a), ("b", &b)] {
        node.transport.send("c", b"hello".to_vec());
        third.until_received(name, b"hello", false).await;
    }

    let repeat = async |from: &Transport, to: &str| loop {
        from.send(to, b"plain".to_vec());
        from.send_or_relay(to, b"urgent".to_vec(), to == "b");
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let (from_a, from_b) = (a.transport.clone(), b.transport.clone());
    tokio::select! {
        () = repeat(&from_a, "b") => {}
        () = b.until_received("a", b"urgent", false) => {}
    }
    tokio::select! {
        () = repeat(&from_a, "b") => {}
        () = repeat(&from_b, "a") => {}
        () = a.until_received("b", b"plain", false) => {}
    }
}

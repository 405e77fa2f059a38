//! Nodes connect only when they have something to send.

use super::*;

async fn start_idle(name: &str, key: NodeIdentity, peers: &[&Peer]) -> Node {
    Node::start_idle(name, key, ANY_PORT, peers, Limits::default()).await
}

#[tokio::test]
async fn a_node_connects_for_a_message_and_disconnects_when_idle() {
    let bystander = TcpListener::bind(ANY_PORT).await.unwrap();
    let idle = Peer { addresses: vec![bystander.local_addr().unwrap()], ..expected("idle").1 };
    let limits = Limits { silence: Duration::from_secs(1), ..Limits::default() };
    let (identity, peer) = expected("b");
    let key = NodeIdentity::generate();
    let mut a = Node::start_idle("a", key, ANY_PORT, &[&peer, &idle], limits.clone()).await;
    let mut b = Node::start_idle("b", identity, ANY_PORT, &[&a.peer, &idle], limits).await;

    for message in [b"first", b"again"] {
        b.transport.send("a", message.to_vec());
        a.until_received("b", message, false).await;
        b.until_down("a").await;
    }
    assert!(timeout(Duration::ZERO, bystander.accept()).await.is_err(), "an idle peer was dialled");
}

#[tokio::test]
async fn a_message_is_relayed_on_request_and_the_answer_comes_back() {
    let ((a_key, a_cut), (b_key, b_cut)) = (expected("a"), expected("b"));
    let mut third = start_idle("c", NodeIdentity::generate(), &[&a_cut, &b_cut]).await;
    let mut a = start_idle("a", a_key, &[&b_cut, &third.peer]).await;
    let mut b = start_idle("b", b_key, &[&a_cut, &third.peer]).await;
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

/// The only other path is a1, a2, b2, b1, so neither relay is connected to both ends.
#[tokio::test]
async fn two_and_two_nodes_relay_around_a_connection_that_falls_silent() {
    let [(a1_key, a1_id), (a2_key, a2_id), (b1_key, b1_id), (b2_key, b2_id)] =
        ["a1", "a2", "b1", "b2"].map(expected);
    let mut b1 = start_idle("b1", b1_key, &[&a1_id, &a2_id, &b2_id]).await;
    let b2 = start_idle("b2", b2_key, &[&a1_id, &a2_id, &b1.peer]).await;
    let a2 = start_idle("a2", a2_key, &[&a1_id, &b1_id, &b2.peer]).await;
    let (silence, silent) = watch::channel(false);
    let b1_seen = Peer { addresses: vec![relay(b1.peer.addresses[0], silent).await], ..b1_id };
    let mut a1 = start_idle("a1", a1_key, &[&a2.peer, &b1_seen, &b2_id]).await;
    let (from_a1, from_b1) = (a1.transport.clone(), b1.transport.clone());
    let heartbeats = async {
        loop {
            for (from, to) in [(&from_a1, "a2"), (&a2.transport, "b2"), (&b2.transport, "b1")] {
                from.send(to, b"heartbeat".to_vec());
            }
            let text: &[u8] = if *silence.borrow() { b"after" } else { b"before" };
            from_a1.send_or_relay("b1", text.to_vec(), true);
            from_b1.send_or_relay("a1", text.to_vec(), true);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let cut = async {
        a1.until_up("b1").await;
        b1.until_received("a1", b"before", false).await;
        silence.send(true).unwrap();
        a1.until_down("b1").await;
        b1.until_received("a1", b"after", false).await;
        a1.until_received("b1", b"after", false).await;
    };
    tokio::select! {
        () = heartbeats => {}
        () = cut => {}
    }
}

//! Nodes that support different ranges of wire versions. A message is its version and one more byte.

use std::ops::RangeInclusive;

use super::super::versions::tests::supporting;
use super::*;

async fn start_node(
    (identity, peer): (NodeIdentity, Peer),
    range: RangeInclusive<u8>,
    peers: &[&Peer],
) -> Node {
    let peers = peers.iter().map(|peer| (*peer).clone()).collect();
    let (key, limits, versions) = (identity.keypair(), Limits::default(), supporting(range));
    let (transport, events, bound) =
        start_supporting(key, &peer.name, peers, ANY_PORT, limits, versions).await.unwrap();
    Node { peer: Peer { addresses: vec![bound], ..peer }, identity, transport, events }
}

async fn connected(first: RangeInclusive<u8>, second: RangeInclusive<u8>) -> (Node, Node) {
    let b = expected("b");
    let mut a = start_node(expected("a"), first, &[&b.1]).await;
    let mut b = start_node(b, second, &[&a.peer]).await;
    b.dial_all();
    a.until_up("b").await;
    b.until_up("a").await;
    (a, b)
}

/// Repeats a message until it has arrived, as the protocol does.
async fn deliver(from: &Node, sent: [u8; 2], to: &mut Node, received: [u8; 2]) {
    let name = to.peer.name.clone();
    let repeat = async {
        loop {
            from.transport.send_or_relay(&name, sent.to_vec(), true);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = repeat => {}
        () = to.until_received(&from.peer.name, &received, false) => {}
    }
}

#[tokio::test]
async fn overlapping_ranges_communicate_in_both_directions() {
    let (mut a, mut b) = connected(20..=21, 21..=22).await;
    deliver(&a, [21, 7], &mut b, [22, 7]).await;
    deliver(&b, [22, 8], &mut a, [21, 8]).await;
    for node in [a, b] {
        assert!(node.transport.incompatible_peers().is_empty());
        assert_eq!(node.transport.counters().rejected, 0);
    }
}

#[tokio::test]
async fn one_way_traffic_rises_to_the_highest_common_version() {
    let (a, mut b) = connected(20..=22, 20..=23).await;
    // This message exists in no version below 22.
    deliver(&a, [22, 0], &mut b, [23, 0]).await;
}

#[tokio::test]
async fn disjoint_ranges_are_reported_at_both_ends() {
    let (a, mut b) = connected(20..=21, 22..=23).await;
    a.transport.send("b", vec![21, 7]);
    b.until_rejected("a", "wire versions 20 to 21, and this host 22 to 23").await;
    assert_eq!(b.transport.incompatible_peers(), [("a".to_owned(), 21)].into());
    let corrected = async {
        while a.transport.incompatible_peers() != [("b".to_owned(), 23)].into() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, corrected).await.expect("in time");
}

#[tokio::test]
async fn two_nodes_negotiate_through_a_relay_that_shares_no_version_with_them() {
    let (a, b) = (expected("a"), expected("b"));
    let (a_cut, b_cut) = (a.1.clone(), b.1.clone());
    let relay = start_node(expected("c"), 24..=24, &[&a_cut, &b_cut]).await;
    let mut a = start_node(a, 20..=21, &[&b_cut, &relay.peer]).await;
    let mut b = start_node(b, 21..=22, &[&a_cut, &relay.peer]).await;
    let (from_a, from_b) = (a.transport.clone(), b.transport.clone());
    let keep_connected = async {
        loop {
            from_a.send("c", vec![21, 1]);
            from_b.send("c", vec![22, 1]);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let exchange = async {
        deliver(&a, [21, 7], &mut b, [22, 7]).await;
        deliver(&b, [22, 8], &mut a, [21, 8]).await;
    };
    tokio::select! {
        () = keep_connected => {}
        () = exchange => {}
    }
}

//! Broadcasts among three nodes, watched and cut on the path between `a` and `b`.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::*;

/// Enough messages to outweigh all other traffic of a test.
const BURST: usize = 32;
const MESSAGE_BYTES: usize = 800;

/// One direction of the path.
#[derive(Default)]
struct Direction {
    bytes: AtomicUsize,
    cut: AtomicBool,
}

impl Direction {
    async fn carry(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            while self.cut.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            self.bytes.fetch_add(length, Ordering::SeqCst);
            if to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }
}

struct Triangle {
    a: Node,
    b: Node,
    c: Node,
    a_to_b: Arc<Direction>,
    b_to_a: Arc<Direction>,
}

impl Triangle {
    /// Every node also lists a fourth one, which is down.
    async fn start() -> Self {
        // No connection is given up during a test, so only overdue broadcasts can reveal a cut.
        let limits = || Limits { silence: DEADLINE * 3, ..Limits::default() };
        let [(a_key, mut a_peer), (b_key, b_peer), (c_key, c_peer), (_, down)] =
            ["a", "b", "c", "d"].map(expected);
        let a = Node::start_with("a", a_key, ANY_PORT, &[&b_peer, &c_peer, &down], limits()).await;
        let listener = TcpListener::bind(ANY_PORT).await.unwrap();
        a_peer.addresses = vec![listener.local_addr().unwrap()];
        let b = Node::start_with("b", b_key, ANY_PORT, &[&a_peer, &c_peer, &down], limits()).await;
        let c = Node::start_with("c", c_key, ANY_PORT, &[&a.peer, &b.peer, &down], limits()).await;
        let (at_b, _) = timeout(DEADLINE, listener.accept()).await.expect("in time").unwrap();
        let (from_b, to_b) = at_b.into_split();
        let (from_a, to_a) = TcpStream::connect(a.peer.addresses[0]).await.unwrap().into_split();
        let mut all = Self { a, b, c, a_to_b: Arc::default(), b_to_a: Arc::default() };
        tokio::spawn(Arc::clone(&all.a_to_b).carry(from_a, to_b));
        tokio::spawn(Arc::clone(&all.b_to_a).carry(from_b, to_a));
        for node in [&mut all.a, &mut all.b, &mut all.c] {
            for _ in 0..2 {
                node.until(|event| matches!(event, TransportEvent::PeerUp(_))).await;
            }
        }
        all
    }

    /// Waits until each node has announced that it hears the others, and the announcements have arrived.
    async fn settle(&mut self) {
        for round in 0..3 {
            let mut nodes = [&mut self.a, &mut self.b, &mut self.c];
            for _ in 0..nodes.len() {
                let [author, listeners @ ..] = &mut nodes;
                author.transport.broadcast(vec![round]);
                for listener in listeners {
                    listener.until_received(&author.peer.name, &[round], true).await;
                }
                nodes.rotate_left(1);
            }
        }
    }

    fn bytes(&self) -> usize {
        self.a_to_b.bytes.load(Ordering::SeqCst) + self.b_to_a.bytes.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn directly_connected_nodes_forward_nothing_even_while_a_listed_node_is_down() {
    let mut all = Triangle::start().await;
    all.settle().await;
    let before = all.bytes();
    for _ in 0..BURST {
        all.c.transport.broadcast(vec![7; MESSAGE_BYTES]);
        all.a.until_received("c", &[7; MESSAGE_BYTES], true).await;
        all.b.until_received("c", &[7; MESSAGE_BYTES], true).await;
    }
    all.settle().await;
    let bytes = all.bytes() - before;
    assert!(bytes < BURST * MESSAGE_BYTES / 4, "{bytes} bytes passed between the two receivers");
}

#[tokio::test]
async fn a_broadcast_sent_into_an_unnoticed_one_way_cut_arrives_through_a_third_node() {
    let mut all = Triangle::start().await;
    all.settle().await;
    all.a_to_b.cut.store(true, Ordering::SeqCst);
    all.a.transport.broadcast(b"held".to_vec());
    all.c.until_received("a", b"held", true).await;
    all.b.transport.expect_heartbeats(Duration::from_millis(50));
    all.b.until_received("a", b"held", true).await;
    all.a.transport.broadcast(b"forwarded".to_vec());
    all.b.until_received("a", b"forwarded", true).await;
}

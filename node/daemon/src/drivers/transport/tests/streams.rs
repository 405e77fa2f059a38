use futures::StreamExt;
use libp2p::request_response::{self, ProtocolSupport};
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{SwarmBuilder, gossipsub, noise, tcp, yamux};

use super::*;

/// The protocols by which release 0.2.0 sends its messages.
#[derive(NetworkBehaviour)]
struct Previous {
    gossip: gossipsub::Behaviour,
    direct: request_response::Behaviour<codec::BytesCodec>,
}

fn previous(key: &Keypair) -> Previous {
    let signed = gossipsub::MessageAuthenticity::Signed(key.clone());
    let mut gossip = gossipsub::Behaviour::new(signed, gossipsub::Config::default()).unwrap();
    gossip.subscribe(&behaviour::topic()).unwrap();
    let direct = request_response::Behaviour::with_codec(
        codec::BytesCodec { max_bytes: 100 },
        [(codec::PROTOCOL, ProtocolSupport::Full)],
        request_response::Config::default(),
    );
    Previous { gossip, direct }
}

#[tokio::test]
async fn a_release_without_streams_is_refused_with_advice_and_told_the_versions() {
    let (identity, peer) = expected("old");
    let mut new = Node::start("new", &[&peer]).await;
    let mut old = SwarmBuilder::with_existing_identity(identity.keypair().clone())
        .with_tokio()
        .with_tcp(tcp::Config::new(), noise::Config::new, yamux::Config::default)
        .unwrap()
        .with_behaviour(previous)
        .unwrap()
        .build();
    old.dial(multiaddr(new.peer.addresses[0])).unwrap();
    let answer = async {
        loop {
            match old.select_next_some().await {
                SwarmEvent::ConnectionEstablished { peer_id, .. } => {
                    old.behaviour_mut().direct.send_request(&peer_id, vec![0xfe, 13, 14, 13, 13]);
                }
                SwarmEvent::Behaviour(PreviousEvent::Direct(
                    request_response::Event::Message {
                        message: request_response::Message::Request { request, .. },
                        ..
                    },
                )) => return request,
                _ => {}
            }
        }
    };
    let refusal = async {
        loop {
            match new.events.recv().await.unwrap() {
                TransportEvent::Rejected { reason, .. } => return reason,
                TransportEvent::Received { .. } => panic!("its message was delivered"),
                _ => {}
            }
        }
    };
    let both =
        tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(answer, refusal) });
    let (answer, reason) = both.await.unwrap();
    assert_eq!(answer, [0xfe, 17, 17, 0]);
    assert!(reason.contains("13 to 14") && reason.ends_with("upgrade it"), "{reason}");
    assert_eq!(new.transport.incompatible_peers(), [("old".to_owned(), 14)].into());
}

#[tokio::test]
async fn a_message_needs_few_bytes_and_no_answer() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::tcp::{ReadHalf, WriteHalf};

    const MESSAGES: u64 = 1000;
    static BYTES: AtomicU64 = AtomicU64::new(0);
    async fn count(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) {
        let mut buffer = vec![0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            BYTES.fetch_add(length as u64, Ordering::Relaxed);
            to.write_all(&buffer[..length]).await.unwrap();
        }
    }

    let (identity, peer) = expected("b");
    let mut a = Node::start("a", &[&peer]).await;
    let (proxy, address) = (TcpListener::bind(ANY_PORT).await.unwrap(), a.peer.addresses[0]);
    a.peer.addresses = vec![proxy.local_addr().unwrap()];
    tokio::spawn(async move {
        let mut ends =
            [proxy.accept().await.unwrap().0, TcpStream::connect(address).await.unwrap()];
        let [near, far] = ends.each_mut().map(|end| {
            end.set_nodelay(true).unwrap();
            end.split()
        });
        tokio::join!(count(near.0, far.1), count(far.0, near.1));
    });
    let b = Node::start_with("b", identity, ANY_PORT, &[&a.peer], Limits::default()).await;
    for _ in 0..MESSAGES {
        b.transport.send("a", b"beat".to_vec());
        a.until_received("b", b"beat", false).await;
    }
    let bytes = BYTES.load(Ordering::Relaxed) / MESSAGES;
    assert!(bytes < 80, "{bytes} bytes per message");
}

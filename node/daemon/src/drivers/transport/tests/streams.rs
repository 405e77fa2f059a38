use futures::StreamExt;
use libp2p::request_response::{self, Message, ProtocolSupport};
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{SwarmBuilder, gossipsub, noise, ping, tcp, yamux};

use super::*;

/// The protocols of the previous release.
#[derive(NetworkBehaviour)]
struct Previous {
    gossip: gossipsub::Behaviour,
    direct: request_response::Behaviour<codec::BytesCodec>,
    ping: ping::Behaviour,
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
    let ping = ping::Behaviour::new(ping::Config::new().with_interval(Duration::from_secs(1)));
    Previous { gossip, direct, ping }
}

#[tokio::test]
async fn the_previous_release_stays_connected_while_idle_and_exchanges_messages() {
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
    let (transport, mut pongs) = (new.transport.clone(), 0);
    let echo = async {
        loop {
            match old.select_next_some().await {
                SwarmEvent::ConnectionClosed { cause, .. } => return cause,
                SwarmEvent::Behaviour(PreviousEvent::Ping(ping)) => {
                    ping.result.unwrap();
                    pongs += 1;
                    // By now the connection has been idle for longer than the limit of silence.
                    if pongs == 6 {
                        transport.send("old", b"hello".to_vec());
                    }
                }
                SwarmEvent::Behaviour(PreviousEvent::Direct(
                    request_response::Event::Message {
                        peer,
                        message: Message::Request { request, .. },
                        ..
                    },
                )) => _ = old.behaviour_mut().direct.send_request(&peer, request),
                _ => {}
            }
        }
    };
    tokio::select! {
        cause = echo => panic!("the connection closed: {cause:?}"),
        () = new.until_received("old", b"hello", false) => {}
    }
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

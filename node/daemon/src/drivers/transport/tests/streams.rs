use super::*;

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

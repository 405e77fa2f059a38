//! A destination that speaks only the first version of the protocol, as release 0.1.0 does.

use std::sync::Arc;

use lifeboat_carrier::Compress;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UnixStream},
    sync::mpsc::{UnboundedSender, unbounded_channel},
};
use tokio_rustls::TlsAcceptor;

use crate::world::{FOR_EVER, MOVE, World, say, soon};

/// Greets one connection, and reports each frame's kind, form and raw length.
async fn serve(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    frames: UnboundedSender<(u8, u8, u32)>,
) -> std::io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let mut hello = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut hello).await?;
    let answer = match hello.starts_with(br#"{"version":1,"#) {
        true => r#"{"welcome":{"session":1,"next":0}}"#,
        false => r#"{"refused":"version"}"#,
    };
    stream.write_u16(answer.len() as u16).await?;
    stream.write_all(answer.as_bytes()).await?;
    stream.flush().await?;
    stream.read_u8().await?;
    loop {
        let mut start = [0; 16];
        stream.read_exact(&mut start).await?;
        assert_eq!(start[2..4], [0, 0], "reserved in this version");
        let (wire_len, raw_len) = (stream.read_u32().await?, stream.read_u32().await?);
        stream.read_exact(&mut vec![0; wire_len as usize]).await?;
        let _ = frames.send((start[0], start[1], raw_len));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_falls_back_and_sends_only_what_that_version_knows() {
    for share in [1_000_000, 1_000_000_000] {
        let mut world = World::new().await;
        let config =
            libp2p_tls::make_server_config(&world.destination.keypair).expect("a certificate");
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        (world.address, world.compress) =
            (listener.local_addr().expect("its address"), Compress::Auto);
        let (sender, mut frames) = unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(acceptor.clone(), stream, sender.clone()));
            }
        });
        world.share(share, FOR_EVER).await;
        world.from.open_move(world.open_request(MOVE, &["files"], 1)).await.expect("opened");
        world.from.deduplicate(MOVE).await.expect("allowed");
        soon("a ping", frames.recv()).await;

        let near = UnixStream::connect(world.source.path("files")).await.expect("a connection");
        let bytes = [&b"\0\0\0\x11{\"Ok\":{\"Data\":0}}"[..], &[7; 200_000]].concat();
        say(near, &bytes).await;
        let mut arrived = 0;
        while arrived < bytes.len() {
            let (kind, form, raw_len) = soon("a frame", frames.recv()).await.expect("it listens");
            assert!(kind <= 9 && form <= 1 && raw_len <= 65_536, "{kind} {form} {raw_len}");
            arrived += raw_len as usize;
        }
    }
}

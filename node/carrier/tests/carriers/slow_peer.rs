//! A destination that is slow to answer at the start of a migration.

use std::time::Duration;

use lifeboat_carrier::{CloseReason, GuestState, MoveState, SetMove};
use tokio::{
    net::{TcpListener, UnixStream},
    time::{sleep, timeout},
};

use crate::{
    relay::Relay,
    world::{FOR_EVER, MOVE, World, closed, hear, say},
};

/// A connected second attempt, after the first ended because the destination was silent.
async fn second_attempt() -> (World, Relay, UnixStream, UnixStream) {
    let mut world = World::new().await;
    let relay = Relay::to(world.destination.address).await;
    world.address = relay.address;
    let (first, memory) = (world.hypervisor("first"), world.hypervisor("memory"));
    world.share(10_000_000, FOR_EVER).await;
    world.agree("vm-1/0", &["first"], 1).await;
    let _connection = world.connect("first", &first).await;
    relay.cut();
    assert_eq!(closed(&mut world.from_events).await, CloseReason::SilentAtStart);
    relay.heal();
    world.agree(MOVE, &["memory"], 1).await;
    let (near, far) = world.connect("memory", &memory).await;
    world.until_state(&world.from, MoveState::Flowing).await;
    (world, relay, near, far)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_attempt_outlasts_the_same_silence() {
    let (world, relay, near, far) = second_attempt().await;
    relay.cut();
    // The extension needs a daemon, which polls like this.
    for _ in 0..14 {
        world.from.status().await.expect("a status");
        sleep(Duration::from_millis(250)).await;
    }
    relay.heal();
    say(near, b"pages").await;
    assert_eq!(hear(far).await, b"pages");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_guest_gets_no_extension() {
    let (mut world, relay, _near, _far) = second_attempt().await;
    let guest = Some(GuestState::Paused);
    let request = SetMove { move_id: MOVE.to_owned(), guest, ..SetMove::default() };
    world.from.set_move(request).await.expect("set");
    relay.cut();
    assert_eq!(closed(&mut world.from_events).await, CloseReason::SilentWhilePaused);
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_handshakes_do_not_pile_up() {
    let mut world = World::new().await;
    let slow = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.address = slow.local_addr().expect("an address");
    world.agree(MOVE, &["memory"], 1).await;
    let mut handshakes = Vec::new();
    let accept = async {
        while let Ok(connection) = slow.accept().await {
            handshakes.push(connection);
        }
    };
    timeout(Duration::from_secs(3), accept).await.expect_err("the listener stays open");
    let lanes = usize::from(world.streams) + 1;
    assert!((lanes..=3 * lanes).contains(&handshakes.len()), "{} handshakes", handshakes.len());
}

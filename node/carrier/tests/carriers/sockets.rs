//! Local sockets in a directory that QEMU's user can write to.

use std::{
    fs,
    os::unix::fs::{MetadataExt, symlink},
};

use tokio::{io::AsyncReadExt, net::UnixStream};

use crate::world::{FOR_EVER, MOVE, World, hear, say, soon};

#[tokio::test(flavor = "multi_thread")]
async fn a_link_in_place_of_a_qemu_socket_is_refused() {
    for kind in ["symbolic", "hard"] {
        let world = World::new().await;
        world.share(1_000_000, FOR_EVER).await;
        world.agree(MOVE, &["memory"], 1).await;
        let target = world.hypervisor("other");
        let (other, memory) = (world.destination.path("other"), world.destination.path("memory"));
        match kind {
            "symbolic" => symlink(other, memory).expect("a symbolic link"),
            _ => fs::hard_link(other, memory).expect("a hard link"),
        }
        let mut near = UnixStream::connect(world.source.path("memory")).await.expect("connected");
        tokio::select! {
            biased;
            _ = target.accept() => panic!("the {kind} link was followed"),
            read = soon("the connection closes", near.read_u8()) => assert!(read.is_err()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_libvirt_socket_may_be_a_symbolic_link() {
    let world = World::new().await;
    let libvirt = world.hypervisor("virtqemud");
    symlink("virtqemud", world.destination.path("libvirt")).expect("a symbolic link");
    world.share(1_000_000, FOR_EVER).await;
    world.agree(MOVE, &["libvirt"], 1).await;
    let (near, far) = world.connect("libvirt", &libvirt).await;
    say(near, b"call").await;
    assert_eq!(hear(far).await, b"call");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_is_private_and_is_not_created_through_a_link() {
    let world = World::new().await;
    let path = |name| world.source.path(name);
    symlink("elsewhere", path("disks")).expect("a symbolic link");
    assert!(world.from.open_move(world.open_request("other", &["disks"], 1)).await.is_err());
    assert!(!path("elsewhere").exists());
    world.agree(MOVE, &["memory"], 1).await;
    assert_eq!(fs::metadata(path("memory")).expect("a socket").mode() & 0o777, 0o600);
}

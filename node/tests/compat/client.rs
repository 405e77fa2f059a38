//! A client of the libraries as release 0.1.0 published them.

use std::{collections::BTreeMap, path::Path, time::Duration};

use lifeboat::{
    config::{Config, HypervisorKind},
    identity::NodeIdentity,
};
use lifeboat_carrier::{CarrierConfig, Client, Patience, SetShare};
use lifeboat_protocol::{
    Directory, Incarnation, Input, Instant, Node, NodeId, Output,
    directory::{DEFAULT_WINDOW, LinkSpec},
    message::Message,
    units::BytesPerSec,
    wire,
};
use lifeboat_sim_net::r#virtual::{Ended, World, scenario};
use lifeboat_units::Rate;

#[test]
fn reads_a_configuration() {
    let text = include_str!("../../../tests/compat/hosts/a1/lifeboat.toml")
        .replace("@DIR@", "/srv")
        .replace("@PORT_a1@", "7501")
        .replace("@PORT_b1@", "7502");
    let config = Config::parse(Path::new("/srv/a1/lifeboat.toml"), &text).unwrap();
    assert!(!config.hypervisor.copy_storage);
    assert_eq!(config.links[0].ceiling, Some(Rate::from_bits_per_sec(40_000_000)));
    match config.hypervisor.kind {
        HypervisorKind::Embedded { socket } => assert!(socket.ends_with("hypervisor.sock")),
        HypervisorKind::Libvirt { uri } => panic!("unexpected libvirt at {uri}"),
    }
}

#[test]
fn drives_a_protocol_node() {
    let hosts = [("a1".to_owned(), "a".to_owned()), ("b1".to_owned(), "b".to_owned())];
    let link = LinkSpec {
        from: "a".to_owned(),
        to: vec!["b".to_owned()],
        ceiling: Some(BytesPerSec(5_000_000)),
        initial: None,
        reserve_permille: 50,
        window: DEFAULT_WINDOW,
    };
    let directory = Directory::new(&hosts, &[link]).unwrap();
    assert_eq!(directory.links().map(|(_, link)| link.window).collect::<Vec<_>>(), [32 << 20; 2]);
    let timers = lifeboat_protocol::Config::default();
    let mut node =
        Node::new(Instant(1), NodeId::of("a1"), Incarnation(1), timers, directory, &[]).unwrap();
    node.handle(Instant(2_000_000_000), Input::Wake);
    assert!(std::iter::from_fn(|| node.poll_output()).any(|output| match output {
        Output::Send { to, bytes } => {
            to == NodeId::of("b1") && matches!(wire::decode(&bytes), Ok(Message::Addressed(_)))
        }
        _ => false,
    }));
}

#[test]
fn simulates_an_evacuation() {
    let text = r#"
        host = [{ name = "a1", site = "a" }, { name = "b1", site = "b" }]
        link = [{ from = "a", to = ["b"], capacity = "400Mbit/s", rtt = "20ms" }]
        vm = [{ name = "web", host = "a1", memory = "64MiB" }]
        evacuation = [{ from = ["a"], to = ["b"], at = "5s", initiator = "b1" }]
    "#;
    let mut world = World::new(&scenario::parse(text).unwrap()).unwrap();
    match world.run() {
        Ended::Done => assert_eq!(world.report(&Ended::Done).out_by(600.0), 1),
        Ended::Limit => panic!("the evacuation did not finish"),
        Ended::Violated(violation) => panic!("{violation:?}"),
    }
}

#[tokio::test]
async fn runs_and_controls_a_carrier() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, key_file) = (dir.path().join("carrier.sock"), dir.path().join("node.key"));
    let identity = NodeIdentity::generate();
    identity.store(&key_file).unwrap();
    let config = CarrierConfig {
        control_socket: socket.clone(),
        key_file,
        listen: "127.0.0.1:0".parse().unwrap(),
        upstream: None,
        patience: Patience::default(),
        settings: BTreeMap::new(),
    };
    let ask = async {
        while !socket.exists() {
            tokio::task::yield_now().await;
        }
        let client = Client::connect(&socket).await.unwrap();
        let valid_until_ns = lifeboat_carrier::now_ns() + 4_000_000_000;
        let share = SetShare { link: "a>b".to_owned(), rate_bytes_per_sec: 1000, valid_until_ns };
        client.set_share(share).await.unwrap();
        client.status().await.unwrap()
    };
    let status = tokio::select! {
        ended = lifeboat_carrier::run(config) => panic!("the carrier ended: {ended:?}"),
        status = tokio::time::timeout(Duration::from_secs(30), ask) => status.expect("in time"),
    };
    assert_eq!((status.peer_id, status.links.len()), (identity.peer_id().to_string(), 1));
}

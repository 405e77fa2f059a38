use libp2p::PeerId;
use tempfile::TempDir;

use super::{invitations::Invitations, ledger::Ledger};
use crate::{
    config::{
        self, InitOptions, Source,
        members::{Action, Change, Changes, Key, Member},
    },
    identity::NodeIdentity,
};

/// The ledger of a cluster of one host.
fn ledger() -> (TempDir, Ledger) {
    let dir = tempfile::tempdir().unwrap();
    let mut options = InitOptions::new("a", "192.0.2.1:1".parse().unwrap());
    options.state_dir = dir.path().to_owned();
    let made = config::init(dir.path(), "a1", &options).unwrap();
    let (source, stored) = Source::load(&made.config_file).unwrap();
    (
        dir,
        Ledger::new(
            NodeIdentity::load(&made.key_file).unwrap(),
            source,
            stored,
            Default::default(),
        ),
    )
}

fn host(name: &str, port: u16) -> (NodeIdentity, Member) {
    let identity = NodeIdentity::generate();
    let addresses = vec![format!("192.0.2.2:{port}").parse().unwrap()];
    let peer = Key(identity.peer_id());
    (identity, Member { name: name.to_owned(), site: "b".to_owned(), peer, addresses })
}

fn join(new: &Member, unix_ms: u64, by: &NodeIdentity) -> Changes {
    vec![Change::sign(Action::Join, new.clone(), unix_ms, by)].into()
}

#[test]
fn changes_are_taken_only_from_members_and_only_if_signed() {
    let (_dir, mut ledger) = ledger();
    let [(b1_key, b1), (b2_key, b2), (_, b3)] = [host("b1", 1), host("b2", 2), host("b3", 3)];
    ledger.join(b1.clone(), None).unwrap();
    assert!(ledger.merge(b2.peer, join(&b2, 1, &b2_key)).is_err());
    let mut forged = Change::sign(Action::Join, b2.clone(), 1, &b2_key);
    forged.by = b1.peer;
    assert!(ledger.merge(b2.peer, vec![forged].into()).is_err());
    assert_eq!(ledger.roster().members().len(), 2);

    // A newcomer proves its own membership.
    assert_eq!(ledger.merge(b2.peer, join(&b2, 1, &b1_key)), Ok(true));
    ledger.remove(&b1, None).unwrap();
    assert!(ledger.merge(b1.peer, join(&b3, 1, &b1_key)).is_err());
    assert_eq!(ledger.merge(b2.peer, join(&b3, 1, &b1_key)), Ok(true));
    assert!(ledger.roster().members().iter().map(|one| &one.name).eq(["a1", "b2"]));
    assert!(ledger.changes_for(b1.peer).iter().all(|(_, change)| change.member == b1));
    assert!(ledger.is_new(&b1).unwrap_err().contains("revoked"));
}

#[test]
fn the_loser_of_a_clash_does_not_inherit_the_name() {
    let (_dir, mut ledger) = ledger();
    let [(b1_key, b1), (_, winner), (_, loser)] = [host("b1", 1), host("b2", 2), host("b2", 3)];
    ledger.join(b1.clone(), None).unwrap();
    ledger.join(winner.clone(), None).unwrap();
    ledger.merge(b1.peer, join(&loser, u64::MAX, &b1_key)).unwrap();
    ledger.remove(&winner, None).unwrap();
    assert!(ledger.roster().members().iter().map(|one| &one.name).eq(["a1", "b1"]));
}

#[test]
fn a_change_that_cannot_be_stored_has_no_effect() {
    let (dir, mut ledger) = ledger();
    std::fs::create_dir(dir.path().join("members.json.new")).unwrap();
    assert!(ledger.join(host("b1", 1).1, None).is_err());
    assert_eq!(ledger.roster().members().len(), 1);
}

#[test]
fn a_token_admits_so_many_keys_until_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let [me, first, second, third] = [(); 4].map(|()| Key(PeerId::random()));
    let open = || Invitations::open(dir.path(), me);
    let secret = open().issue(0, 1000, 2).unwrap();
    for key in [first, first, second] {
        assert_eq!(open().refusal(999, &secret, key), None);
        open().spend(&secret, key).unwrap();
    }
    assert_eq!(open().refusal(999, &secret, third), Some("the token is used up"));
    assert_eq!(open().refusal(1000, &secret, first), Some("the token has expired"));
    let stored = std::fs::read_to_string(dir.path().join("invitations.json")).unwrap();
    assert!(!stored.contains(&serde_json::to_string(&secret).unwrap()));
}

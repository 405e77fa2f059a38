use std::path::Path;

use super::*;
use crate::identity::NodeIdentity;
use crate::{Config, ConfigError};

struct Host(NodeIdentity, Member);

/// The site is the first letter of the name.
fn host(name: &str) -> Host {
    let identity = NodeIdentity::generate();
    let peer = Key(identity.peer_id());
    let addresses =
        vec![format!("{}.test:1", peer.to_string().replace("12D", "h")).parse().unwrap()];
    Host(identity, Member { name: name.to_owned(), site: name[..1].to_owned(), peer, addresses })
}

impl Host {
    fn invites(&self, new: &Host, at: u64) -> Change {
        Change::sign(Action::Join, new.1.clone(), at, &self.0)
    }

    fn removes(&self, old: &Host, knowing: &[&Change]) -> Change {
        let keeps = knowing.iter().map(|change| change.id()).collect();
        Change::sign(Action::Remove { keeps }, old.1.clone(), 0, &self.0)
    }
}

fn stored(changes: &[&Change]) -> Stored {
    let changes: Vec<Change> = changes.iter().copied().cloned().collect();
    Stored { changes: changes.into(), ..Stored::default() }
}

/// The roster of the first of `listed`.
fn roster(listed: &[&Host], changes: &[&Change]) -> Roster {
    let listed: Vec<Member> = listed.iter().map(|host| host.1.clone()).collect();
    Roster::new(&listed, listed[0].peer, &stored(changes))
}

#[track_caller]
fn check(listed: &[&Host], changes: &[&Change], expect: &[&Host]) {
    let roster = roster(listed, changes);
    let mut found: Vec<&Member> = roster.members().iter().collect();
    found.sort_by_key(|member| &member.name);
    assert_eq!(found, expect.iter().map(|host| &host.1).collect::<Vec<_>>());
}

#[test]
fn joins_count_if_their_signers_lead_back_to_the_file() {
    let [a1, b1, b2, c1, stranger] = ["a1", "b1", "b2", "c1", "x1"].map(host);
    // The second join is dated before its signer's.
    let changes = [&a1.invites(&b1, 5), &b1.invites(&b2, 1), &stranger.invites(&c1, 1)];
    check(&[&a1], &changes, &[&a1, &b1, &b2]);
    check(&[&a1, &b1], &[&stranger.removes(&b1, &[])], &[&a1, &b1]);
}

#[test]
fn a_removal_outranks_the_file_and_later_joins() {
    let [a1, a2, again] = ["a1", "a2", "a2"].map(host);
    let removal = a1.removes(&a2, &[]);
    check(&[&a1, &a2], &[&removal, &a1.invites(&a2, 9)], &[&a1]);
    check(&[&a1, &a2], &[&removal, &a1.invites(&again, 9)], &[&a1, &again]);
    check(&[&a1, &a2], &[&removal, &a2.removes(&a1, &[])], &[]);
}

#[test]
fn a_revoked_key_keeps_its_known_joins_and_adds_no_more() {
    let [a1, a2, b1, b2, b3, ghost] = ["a1", "a2", "b1", "b2", "b3", "x1"].map(host);
    let known = a2.invites(&b1, 5);
    let removal = a1.removes(&a2, &[&known]);
    let (backdated, indirect) = (a2.invites(&b2, 1), b2.invites(&b3, 2));
    let by_ghost = ghost.invites(&b3, 1);
    let vouchers = [a2.removes(&ghost, &[&by_ghost]), b2.removes(&a2, &[&known, &backdated])];
    let changes = [&known, &removal, &backdated, &indirect, &by_ghost, &vouchers[0], &vouchers[1]];
    check(&[&a1, &a2], &changes, &[&a1, &b1]);
    // The same after the entry of the removed host is deleted.
    check(&[&a1], &changes, &[&a1, &b1]);
    let proof = stored(&changes).changes.about(vec![b3.1.peer]);
    let seen = roster(&[&b3, &a1, &a2], &proof.iter().map(|(_, one)| one).collect::<Vec<_>>());
    assert_eq!(seen.former(b3.1.peer).unwrap().1, Exclusion::InviterRemoved);
}

#[test]
fn every_host_picks_the_same_winner_of_a_clash() {
    let [a1, a2, first] = ["a1", "a2", "b1"].map(host);
    let changes: [fn(&mut Member, &Member); 5] = [
        |_, _| {},
        |late, _| late.name = "B1".into(),
        |late, _| (late.name, late.site) = ("b2".into(), "B".into()),
        |late, _| (late.name, late.site) = ("b".into(), "c".into()),
        |late, first| (late.name, late.addresses) = ("b2".into(), first.addresses.clone()),
    ];
    for change in changes {
        let mut late = host("b1");
        change(&mut late.1, &first.1);
        let (one, other) = (a1.invites(&first, 1), a2.invites(&late, 2));
        for changes in [[&one, &other], [&other, &one]] {
            for listed in [&[&a1, &a2][..], &[&first, &a1, &a2], &[&late, &a1, &a2]] {
                check(listed, &changes, &[&a1, &a2, &first]);
            }
        }
    }
}

#[test]
fn any_edit_breaks_a_signature() {
    let [a1, b1] = ["a1", "b1"].map(host);
    let change = a1.invites(&b1, 1);
    assert!(change.is_authentic());
    let edits: [fn(&mut Change); 4] = [
        |change| change.member.site = "c".into(),
        |change| change.by = change.member.peer,
        |change| change.unix_ms = 0,
        |change| change.action = Action::Remove { keeps: [].into() },
    ];
    for edit in edits {
        let mut edited = change.clone();
        edit(&mut edited);
        assert!(!edited.is_authentic());
    }
    assert!(!a1.invites(&host("b/1"), 1).is_authentic());
}

#[test]
fn format_1_is_read_and_its_signatures_hold() {
    let dir = tempfile::tempdir().unwrap();
    let text = include_str!("samples/members-1.json");
    let json: serde_json::Value = serde_json::from_str(text).unwrap();
    let owner = Key(json["owner"].as_str().unwrap().parse().unwrap());
    let read = |text: &str, owner| {
        std::fs::write(dir.path().join("members.json"), text).unwrap();
        Stored::read(dir.path(), owner).map_err(|error| error.to_string())
    };
    let changes = read(text, owner).unwrap().changes;
    assert_eq!(changes.iter().filter(|(_, change)| change.is_authentic()).count(), 3);
    assert_eq!(read(text, host("x1").1.peer), Ok(Stored::default()));
    assert!(read(&text[..99], owner).unwrap_err().contains("damaged"));
    let newer = text.replace("\"version\": 1", "\"version\": 2");
    assert!(read(&newer, owner).unwrap_err().contains("newer release"));
}

fn load(dir: &Path, own: &Host, rest: &str) -> Result<Config, ConfigError> {
    let (file, Member { name, site, peer, .. }) = (dir.join("lifeboat.toml"), &own.1);
    let text = format!(
        "name = '{name}'\nstate_dir = {dir:?}\n{rest}\n[[node]]\nname = '{name}'\nsite = '{site}'\n\
         peer = '{peer}'\naddress = ['10.0.0.1:1', 'A1.test:1']"
    );
    std::fs::write(&file, text).unwrap();
    Config::load(&file)
}

#[test]
fn links_may_name_the_site_of_a_joined_host_also_after_its_removal() {
    let (dir, [a1, b1]) = (tempfile::tempdir().unwrap(), ["a1", "b1"].map(host));
    let load = || load(dir.path(), &a1, "[[link]]\nfrom = 'a'\nto = 'b'\n[[mapping]]\nsite = 'b'");
    assert!(load().is_err());
    let join = a1.invites(&b1, 1);
    stored(&[&join]).write(dir.path(), a1.1.peer).unwrap();
    assert_eq!((load().unwrap().sites().len(), load().unwrap().links.len()), (2, 1));
    stored(&[&join, &a1.removes(&b1, &[])]).write(dir.path(), a1.1.peer).unwrap();
    assert_eq!((load().unwrap().sites().len(), load().unwrap().links.len()), (1, 0));
    load().unwrap().driver_settings().unwrap();
}

#[test]
fn a_dns_name_stands_for_its_stored_addresses() {
    let (dir, a1) = (tempfile::tempdir().unwrap(), host("a1"));
    let addresses = || load(dir.path(), &a1, "").unwrap().own_node().addresses.clone();
    let [fixed, last] = ["10.0.0.1:1", "10.0.0.2:1"].map(|text| text.parse().unwrap());
    assert_eq!(addresses(), [fixed]);
    let resolved = [("a1.test:1".to_owned(), vec![last])].into();
    store::write_addresses(dir.path(), a1.1.peer, &resolved).unwrap();
    assert_eq!(addresses(), [fixed, last]);
}

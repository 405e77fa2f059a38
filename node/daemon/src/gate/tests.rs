use std::{
    fs,
    time::{Duration, SystemTime},
};

use lifeboat_protocol::ownership::Fence;

use super::*;

const GUARDED_1: &str = include_str!("samples/guarded-1.json");
const HELD: Option<Fence> = Some(Fence::Held(Vec::new()));

fn id(number: u8) -> VmId {
    VmId([number; 16])
}

fn domain(name: &str, number: u8) -> Domain {
    Domain::new(name, &format!("<domain><uuid>{}</uuid></domain>", id(number)))
}

/// A host that has just booted, and guards `web` (1, with a probe) and `db` (2).
fn booted() -> (tempfile::TempDir, Gate) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(GUARDED), GUARDED_1).unwrap();
    let gate = Gate::new(directory.path(), &directory.path().join("run"));
    gate.marks.create_directory().unwrap();
    (directory, gate)
}

#[test]
fn a_guarded_vm_is_held_under_any_name_until_fences_are_published() {
    let (directory, gate) = booted();
    assert_eq!(gate.ask(&domain("renamed", 1)).unwrap(), HELD);
    assert_eq!(gate.ask(&domain("web", 9)).unwrap(), None);
    gate.publish(&Fences::new()).unwrap();
    assert_eq!(gate.marked().unwrap().wanted, [id(1)].into());
    gate.forget_wanted(id(1));
    assert_eq!(gate.ask(&domain("renamed", 1)).unwrap(), None);
    assert!(gate.marked().unwrap().wanted.is_empty());

    let rebooted = Gate::new(directory.path(), &directory.path().join("next"));
    assert_eq!(rebooted.ask(&domain("web", 1)).unwrap(), HELD);
    assert_eq!(gate.boot().unwrap(), gate.boot().unwrap());
    assert_ne!(gate.boot().unwrap(), rebooted.boot().unwrap());
}

#[test]
fn stored_fences_refuse_and_only_passing_ones_are_replayed() {
    let (_directory, gate) = booted();
    fs::write(gate.marks.file(FENCES), include_str!("samples/fences-1.json")).unwrap();
    fs::write(gate.marks.file("boot.json"), include_str!("samples/boot-1.json")).unwrap();
    let fences = [
        Fence::Held(vec!["b1".into()]),
        Fence::Removed,
        Fence::Recovering("b1".into()),
        Fence::Displaced,
        Fence::Elsewhere("b1".into()),
        Fence::Conflict(vec!["a1".into(), "b1".into()]),
    ];
    for (number, fence) in (1..).zip(fences) {
        assert_eq!(gate.ask(&domain(&format!("vm{number}"), number)).unwrap(), Some(fence));
    }
    assert_eq!(gate.marked().unwrap().wanted, [1, 2, 3].map(id).into());
    assert_eq!(gate.boot().unwrap(), u64::MAX);
}

#[test]
fn stored_files_of_the_previous_release_open_whole() {
    use lifeboat_store::testing::{check_kind, check_recent};
    let guarded = check_kind::<ByVm<Guarded>>().into_iter().flat_map(ByVm::into_map);
    assert!(guarded.into_iter().any(|(_, vm)| vm.name == "db" && vm.probe.is_some()));
    check_kind::<ByVm<(String, Fence)>>();
    check_kind::<Boot>();
    check_recent::<super::formats::Stopped>();
}

#[test]
fn a_damaged_file_holds_every_vm_until_it_is_written_again() {
    let (directory, gate) = booted();
    let (guarded, at) = (gate.guarded().unwrap().unwrap(), directory.path());
    for file in [at.join(GUARDED), at.join(EXPOSED), gate.marks.file(FENCES)] {
        assert_eq!(gate.ask(&domain("router", 9)).unwrap(), None);
        fs::write(&file, "{").unwrap();
        let error = gate.ask(&domain("router", 9)).unwrap_err().to_string();
        assert!(error.contains(file.to_str().unwrap()), "{error}");
        assert!(gate.probe(&domain("web", 1)).is_none());
        gate.set_guarded(&guarded).unwrap();
        gate.set_exposed(&BTreeSet::new()).unwrap();
    }
    assert_eq!(gate.marked().unwrap().wanted, [id(9)].into());
    assert_eq!(fs::read_to_string(at.join(GUARDED)).unwrap(), GUARDED_1.trim());
}

#[test]
fn the_files_of_an_earlier_release_are_honoured() {
    let (directory, gate) = booted();
    let (guarded, at) = (gate.guarded().unwrap().unwrap(), directory.path());
    fs::remove_file(at.join(GUARDED)).unwrap();
    fs::write(at.join(EXPOSED), r#"["web"]"#).unwrap();
    fs::create_dir(at.join("protected")).unwrap();
    fs::write(at.join(format!("protected/{}.json", id(2))), "damaged").unwrap();
    let ask = || [domain("web", 1), domain("db", 2)].map(|it| gate.ask(&it).unwrap());
    assert_eq!(ask(), [HELD, HELD]);
    for mark in ["cleared", "fenced-db", "held-web"] {
        fs::write(gate.marks.file(mark), "").unwrap();
    }
    assert_eq!(ask(), [None, Some(Fence::Displaced)]);
    gate.set_guarded(&guarded).unwrap();
    assert!(gate.marked().unwrap().wanted.contains(&id(1)));
}

#[test]
fn a_release_applies_only_to_a_vm_that_is_stopped() {
    let (_directory, gate) = booted();
    gate.ask(&domain("renamed", 1)).unwrap();
    assert_eq!(["renamed", "db", "typo"].map(|vm| gate.release(vm).unwrap()), [true, true, false]);
    gate.forget_released("db");
    assert_eq!(gate.marked().unwrap().released, ["renamed".to_owned()].into());
    assert_eq!(
        [domain("renamed", 1), domain("db", 2)].map(|it| gate.ask(&it).unwrap()),
        [None, HELD]
    );
}

#[test]
fn an_incoming_migration_is_exempt_once_and_briefly() {
    let ((_directory, gate), web) = (booted(), domain("web", 1));
    gate.expect_incoming(&web).unwrap();
    assert_eq!([gate.take_incoming(&web), gate.take_incoming(&web)], [true, false]);
    gate.expect_incoming(&domain("web", 9)).unwrap();
    assert!(!gate.take_incoming(&web));
    gate.expect_incoming(&web).unwrap();
    let mark = fs::File::open(gate.marks.path(Mark::Incoming, "web")).unwrap();
    mark.set_modified(SystemTime::now() - Duration::from_secs(11)).unwrap();
    assert!(!gate.take_incoming(&web));
}

#[test]
fn a_probe_is_offered_only_while_nothing_newer_is_known() {
    let changes: [fn(&Gate) -> io::Result<()>; 4] = [
        Gate::stop_probing,
        |gate| gate.set_exposed(&["web".to_owned()].into()),
        |gate| gate.marks.set(Mark::Fenced, "web", ""),
        |gate| gate.publish(&[(id(1), ("web".to_owned(), Fence::Held(Vec::new())))].into()),
    ];
    for change in changes {
        let (_directory, gate) = booted();
        assert!(gate.probe(&domain("web", 1)).is_some() && gate.probe(&domain("db", 2)).is_none());
        change(&gate).unwrap();
        assert!(gate.probe(&domain("web", 1)).is_none());
    }
}

#[test]
fn the_exposed_vms_open_with_and_without_a_header() {
    let directory = tempfile::tempdir().unwrap();
    let gate = Gate::new(directory.path(), directory.path());
    let released = include_str!("../../../../tests/compat/stores-deba3da/a1/recoverable.json");
    let files = [
        (released, serde_json::from_str(released).unwrap()),
        (include_str!("samples/recoverable-1.json"), BTreeSet::from(["web".to_owned()])),
    ];
    for (file, names) in files {
        fs::write(directory.path().join(EXPOSED), file).unwrap();
        assert_eq!(gate.exposed().unwrap(), names);
    }
}

fn guard(gate: &Gate, number: u8) {
    let vm = Guarded { name: "db".into(), probe: None, needs_permit: true };
    gate.set_guarded(&[(id(number), vm)].into()).unwrap();
}

#[test]
fn a_missing_hook_blocks_only_where_a_boot_would_wait_for_other_hosts() {
    let (directory, gate) = booted();
    let blocks = || gate.check_hook(&directory.path().join("hook")).map(|it| it.blocks);
    assert_eq!(blocks(), Some(true));
    guard(&gate, 2);
    assert_eq!(blocks(), Some(false));
    gate.set_guarded(&BTreeMap::new()).unwrap();
    assert_eq!(blocks(), None);
}

#[test]
fn the_files_of_a_host_with_permits_are_read() {
    let (directory, gate) = booted();
    assert!(!gate.needs_permit(&domain("db", 2)));
    fs::write(directory.path().join(GUARDED), include_str!("samples/guarded-1-permits.json"))
        .unwrap();
    assert!(gate.needs_permit(&domain("renamed", 2)) && !gate.needs_permit(&domain("db", 9)));
    assert_eq!(gate.probe(&domain("web", 1)).unwrap().1.awaited(), &["b1".into()].into());

    fs::write(gate.marks.file(FENCES), include_str!("samples/fences-1-permits.json")).unwrap();
    assert_eq!(gate.ask(&domain("web", 1)).unwrap(), Some(Fence::Migrating("b1".into())));
    assert_eq!(gate.ask(&domain("db", 2)).unwrap(), Some(Fence::Away("b1".into())));
    assert!(gate.marked().unwrap().wanted.is_empty());

    fs::write(directory.path().join(GUARDED), "damaged").unwrap();
    assert!(gate.needs_permit(&domain("other", 9)));
}

#[test]
fn a_start_is_seen_until_it_ends_or_libvirt_must_have_listed_it() {
    let (_directory, gate) = booted();
    (1..=3).for_each(|number| gate.begin_start(&domain("vm", number)).unwrap());
    gate.end_start(&domain("vm", 1));
    let old = fs::File::open(gate.marks.path(Mark::Starting, &id(2).to_string())).unwrap();
    old.set_modified(SystemTime::now() - Duration::from_secs(121)).unwrap();
    assert_eq!(gate.marked().unwrap().starting, [id(3)].into());
}

#[test]
fn marks_that_cannot_be_listed_do_not_hide_a_start() {
    let (_directory, gate) = booted();
    let marks = gate.marks.file("");
    fs::remove_dir(&marks).unwrap();
    assert!(gate.marked().unwrap().starting.is_empty());
    fs::write(marks.components().as_path(), "").unwrap();
    assert!(gate.marked().is_err());
}

#[test]
fn a_stopped_guests_disks_are_known_after_a_manager_has_moved_them_aside() {
    let (directory, gate) = booted();
    let path = |name: &str| directory.path().join(name);
    let named = |name: &str| -> LocalDisk {
        serde_json::from_value(serde_json::json!({ "path": path(name), "format": "raw" })).unwrap()
    };
    let disk = |name: &str, bytes: usize, modified_ms| {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), vec![0; bytes]).unwrap();
        let modified = SystemTime::UNIX_EPOCH + Duration::from_millis(modified_ms);
        fs::File::open(path(name)).unwrap().set_modified(modified).unwrap();
        named(name)
    };
    let own = [disk("web/a", 5, 900_000), disk("data/b", 6, 1_000_000)];
    let present = gate.last_writes(id(1), &own);
    assert_eq!(gate.last_disks(id(1), own.to_vec()), own);
    gate.note_stop(&domain("web", 1), &own).unwrap();
    let sample = gate.marks.path(Mark::Stopped, &id(2).to_string());
    fs::write(sample, include_str!("samples/stopped-1.json")).unwrap();
    disk("another/a", 5, 901_000);
    fs::rename(path("web"), path("web_resize")).unwrap();
    fs::rename(path("data/b"), path("data/b.old")).unwrap();
    assert_eq!(gate.last_writes(id(1), &own), present);
    assert_eq!(gate.last_writes(id(2), &[]), present);
    assert_eq!(gate.last_disks(id(1), own.to_vec()), [named("web_resize/a"), named("data/b.old")]);

    let is_kept = |second| Stamp::are_kept(&present, &[named("web_resize/a"), second]);
    assert!(is_kept(disk("c", 6, 1_000_000)), "the same file, or a copy with its time");
    assert!(!is_kept(disk("c", 6, 1_000_001)) && !is_kept(disk("c", 7, 1_000_000)));
    assert!(!Stamp::are_kept(&present, &[named("web_resize/a")]));
    assert!(!Stamp::are_kept(&gate.last_writes(id(3), &[]), &[named("c")]));
}

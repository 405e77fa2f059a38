use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redb::backends::FileBackend;
use tokio::sync::watch;
use tokio::time::timeout;

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);

fn journal_in(dir: &tempfile::TempDir) -> PathBuf {
    dir.path().join("state/journal.redb")
}

fn put(key: &str, value: &str) -> Change {
    Change::Put { key: key.into(), value: value.into() }
}

fn record(key: &str, value: &str) -> Record {
    (key.into(), value.into())
}

/// A journal with a hundred records, closed.
fn filled(dir: &tempfile::TempDir) -> PathBuf {
    filled_as(dir, Format::CURRENT)
}

fn filled_as(dir: &tempfile::TempDir, format: Format) -> PathBuf {
    let path = journal_in(dir);
    let mut journal = Journal::open_with(&path, Box::new(open_file), format).unwrap();
    for batch in 0..10u8 {
        let changes: Vec<Change> =
            (0..10u8).map(|n| Change::Put { key: vec![batch, n], value: vec![n; 200] }).collect();
        journal.commit(&changes).unwrap();
    }
    path
}

async fn reach(
    state: &mut watch::Receiver<JournalState>,
    wanted: impl FnMut(&JournalState) -> bool,
) {
    timeout(DEADLINE, state.wait_for(wanted)).await.expect("in time").expect("still running");
}

#[test]
fn what_was_committed_is_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    let mut journal = Journal::open(&path).unwrap();
    assert_eq!(journal.load().unwrap(), []);
    journal.commit(&[put("b", "1"), put("a", "2"), put("b", "3")]).unwrap();
    journal.put(b"c", b"4").unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    journal.remove(b"a").unwrap();
    journal.remove(b"nothing").unwrap();
    drop(journal);
    let mut journal = Journal::open(&path).unwrap();
    assert_eq!(journal.load().unwrap(), [record("b", "3"), record("c", "4")]);
}

#[test]
fn what_was_committed_is_there_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    let mut journal = Journal::open(&path).unwrap();
    journal.put(b"a", b"1").unwrap();
    // The file as it is on the disk while the journal is open, which is what a kill leaves.
    let copy = dir.path().join("killed.redb");
    fs::copy(&path, &copy).unwrap();
    assert_eq!(Journal::open(&copy).unwrap().load().unwrap(), [record("a", "1")]);
}

#[test]
fn a_second_daemon_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    let first = Journal::open(&path).unwrap();
    let message = Journal::open(&path).unwrap_err().to_string();
    assert!(message.contains("in use") && message.contains("state_dir"), "{message}");
    drop(first);
    Journal::open(&path).unwrap();
}

#[test]
fn an_interrupted_beginning_is_begun_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path.with_extension("new"), b"half").unwrap();
    Journal::open(&path).unwrap();
}

#[test]
fn a_truncated_journal_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = filled(&dir);
    let whole = fs::read(&path).unwrap();
    for length in [0, 1, 100, 4096, whole.len() / 2, whole.len() - 4096, whole.len() - 1] {
        fs::write(&path, &whole[..length]).unwrap();
        let error = Journal::open(&path).unwrap_err();
        assert!(matches!(error, JournalError::Damaged { .. }), "{length}: {error}");
        assert!(error.to_string().contains("mv "), "{error}");
        assert_eq!(fs::read(&path).unwrap(), &whole[..length], "changed at length {length}");
    }
    fs::write(&path, &whole).unwrap();
    assert_eq!(Journal::open(&path).unwrap().load().unwrap().len(), 100);
}

#[test]
fn a_file_that_is_no_journal_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, "name = \"a1\"\n".repeat(1000)).unwrap();
    assert!(matches!(Journal::open(&path), Err(JournalError::Damaged { .. })));
}

#[test]
fn a_directory_in_its_place_is_refused_with_a_way_to_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    fs::create_dir_all(&path).unwrap();
    let said = Journal::open(&path).map(drop).unwrap_err().to_string();
    assert!(said.contains("it is a directory") && said.contains("move it aside"), "{said}");
}

#[test]
fn overwritten_bytes_never_cost_a_record_unnoticed() {
    let dir = tempfile::tempdir().unwrap();
    let path = filled(&dir);
    let whole = fs::read(&path).unwrap();
    let expect = Journal::open(&path).unwrap().load().unwrap();
    let mut refused = 0;
    for offset in (0..whole.len()).step_by(whole.len() / 200) {
        let mut torn = whole.clone();
        let end = (offset + 64).min(torn.len());
        torn[offset..end].iter_mut().for_each(|byte| *byte ^= 0xa5);
        fs::write(&path, &torn).unwrap();
        match Journal::open(&path).and_then(|mut journal| journal.load()) {
            Ok(records) => assert_eq!(records, expect, "records changed by damage at {offset}"),
            Err(JournalError::Damaged { .. }) => {
                refused += 1;
                assert_eq!(fs::read(&path).unwrap(), torn, "changed by damage at {offset}");
            }
            Err(error) => panic!("damage at {offset}: {error}"),
        }
    }
    assert!(refused > 0, "some damage must hit what is in use");
}

/// Found by fuzzing: the store began to repair such a file before it saw that it could not.
#[test]
fn a_journal_whose_repair_fails_is_left_as_it_was() {
    // Whether a repair fails depends on the layout of the pages, which the version table changes.
    let refused = refused_with_torn_header(V12) + refused_with_torn_header(Format::CURRENT);
    assert!(refused > 0, "some of them cannot be repaired");
}

/// Checks that each damaged file is either repaired whole or left as it was. Returns how many were refused.
fn refused_with_torn_header(format: Format) -> usize {
    let dir = tempfile::tempdir().unwrap();
    let path = filled_as(&dir, format);
    let whole = fs::read(&path).unwrap();
    let expect = Journal::open(&path).unwrap().load().unwrap();
    let mut refused = 0;
    for flags in 0..=255 {
        let mut torn = whole.clone();
        torn[9..13].copy_from_slice(&[flags, 0x03, 0x7f, 0x00]);
        fs::write(&path, &torn).unwrap();
        match Journal::open(&path).and_then(|mut journal| journal.load()) {
            Ok(records) => assert_eq!(records, expect, "repaired to others with flags {flags}"),
            Err(JournalError::Damaged { .. }) => {
                refused += 1;
                assert!(fs::read(&path).unwrap() == torn, "changed with flags {flags}");
            }
            Err(error) => panic!("flags {flags}: {error}"),
        }
    }
    refused
}

#[tokio::test]
async fn the_writer_says_when_changes_are_durable() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    let writer = JournalWriter::start(Journal::open(&path).unwrap()).unwrap();
    let mut state = writer.state();
    for number in 1..=100 {
        writer.submit(number, vec![put("last", &number.to_string())]);
    }
    reach(&mut state, |state| state.durable == 100).await;
    writer.submit(101, vec![]);
    reach(&mut state, |state| state.durable == 101).await;
    drop(writer);
    assert_eq!(Journal::open(&path).unwrap().load().unwrap(), [record("last", "100")]);
}

#[test]
fn dropping_the_writer_writes_what_is_left() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    let writer = JournalWriter::start(Journal::open(&path).unwrap()).unwrap();
    writer.submit(1, vec![put("a", "1"), put("b", "2")]);
    writer.submit(2, vec![Change::Remove { key: b"a".to_vec() }]);
    drop(writer);
    assert_eq!(Journal::open(&path).unwrap().load().unwrap(), [record("b", "2")]);
}

/// A disk that can be full.
#[derive(Debug)]
struct Disk {
    file: FileBackend,
    writes_left: Arc<AtomicUsize>,
}

impl Disk {
    fn room(&self) -> io::Result<()> {
        if self.writes_left.load(Ordering::SeqCst) == 0 {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        self.writes_left.fetch_sub(1, Ordering::SeqCst);
        Ok(())
    }

    fn opener(writes_left: &Arc<AtomicUsize>) -> OpenStore {
        let writes_left = Arc::clone(writes_left);
        Box::new(move |path| {
            let file = FileBackend::new(OpenOptions::new().read(true).write(true).open(path)?)?;
            Database::builder().create_with_backend(Self { file, writes_left: writes_left.clone() })
        })
    }
}

impl redb::StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.room().and_then(|()| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.room().and_then(|()| self.file.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.room().and_then(|()| self.file.write(offset, data))
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

#[tokio::test]
async fn a_full_disk_is_told_and_nothing_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    drop(Journal::open(&path).unwrap());
    let writes_left = Arc::new(AtomicUsize::new(usize::MAX));
    let journal = Journal::open_with(&path, Disk::opener(&writes_left), Format::CURRENT).unwrap();
    let writer = JournalWriter::start(journal).unwrap();
    let mut state = writer.state();
    writer.submit(1, vec![put("a", "1"), put("b", "1")]);
    reach(&mut state, |state| state.durable == 1).await;

    writes_left.store(0, Ordering::SeqCst);
    writer.submit(2, vec![put("a", "2"), put("c", "2")]);
    reach(&mut state, |state| state.failed.is_some()).await;
    writer.submit(3, vec![put("a", "3"), Change::Remove { key: b"b".to_vec() }]);
    assert_eq!(state.borrow().durable, 1);

    writes_left.store(usize::MAX, Ordering::SeqCst);
    reach(&mut state, |state| state.durable == 3 && state.failed.is_none()).await;
    drop(writer);
    let records = Journal::open(&path).unwrap().load().unwrap();
    assert_eq!(records, [record("a", "3"), record("c", "2")]);
}

const ADD_FIELD: format::Step =
    |all| Ok(all.into_iter().map(|(key, value)| (key, [&value[..], b"+"].concat())).collect());
const RENAME_KEYS: format::Step =
    |all| Ok(all.into_iter().map(|(key, value)| (key.to_ascii_uppercase(), value)).collect());
const V12: Format = Format(&[]);
const V13: Format = Format(&[ADD_FIELD]);
const V14: Format = Format(&[ADD_FIELD, RENAME_KEYS]);

fn load_as(path: &Path, format: Format) -> Result<Vec<Record>, JournalError> {
    Journal::open_with(path, Box::new(open_file), format)?.load()
}

fn records_v12() -> [Record; 3] {
    [record("\0lives", "7"), record("\x0ca", "\x0cx"), record("\x0cb", "\x0cy")]
}

fn records_v14() -> [Record; 3] {
    [record("\0lives", "7"), record("\x0eA", "\x0ex+"), record("\x0eB", "\x0ey+")]
}

/// A journal without a version table, as release 0.1.0 writes it.
fn journal_v12(dir: &tempfile::TempDir) -> PathBuf {
    let path = dir.path().join("journal.redb");
    let store = Database::create(&path).unwrap();
    let changes = records_v12().map(|(key, value)| Change::Put { key, value });
    write(store.begin_write().unwrap(), &changes).unwrap();
    path
}

#[test]
fn each_migration_step_runs_once_on_keys_and_values() {
    for upgrades in [&[V14][..], &[V12, V13, V13, V14]] {
        let dir = tempfile::tempdir().unwrap();
        let path = journal_v12(&dir);
        for format in upgrades {
            load_as(&path, *format).unwrap();
        }
        assert_eq!(load_as(&path, V14).unwrap(), records_v14());
    }
}

#[test]
fn the_step_to_version_13_leaves_other_formats_alone() {
    let others = [0, 0xf3, 0xf5].map(|tag| (vec![tag, 1], vec![tag, 2]));
    assert_eq!(Format::CURRENT.migrate(12, others.to_vec()), Ok(Vec::new()));
}

#[test]
fn an_unreadable_record_of_version_12_leaves_the_journal_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_v12(&dir);
    let before = fs::read(&path).unwrap();
    let message = Journal::open(&path).unwrap_err().to_string();
    assert!(message.contains("from format 12 failed: a record is unreadable"), "{message}");
    assert!(fs::read(&path).unwrap() == before);
}

#[test]
fn a_newer_journal_is_refused_and_left_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_in(&dir);
    load_as(&path, V14).unwrap();
    let before = fs::read(&path).unwrap();
    let message = load_as(&path, V13).unwrap_err().to_string();
    for part in ["newer release", "format 14", "up to 13", "install that release"] {
        assert!(message.contains(part), "{message}");
    }
    assert!(!message.contains("mv "), "{message}");
    assert!(fs::read(&path).unwrap() == before);
}

#[test]
fn a_failed_migration_step_leaves_the_journal_untouched() {
    const FAILING: Format = Format(&[ADD_FIELD, |_| Err("bad record".to_owned())]);
    let dir = tempfile::tempdir().unwrap();
    let path = journal_v12(&dir);
    let before = fs::read(&path).unwrap();
    let message = load_as(&path, FAILING).unwrap_err().to_string();
    assert!(message.contains("migration from format 13 failed: bad record"), "{message}");
    assert!(fs::read(&path).unwrap() == before);
}

#[test]
fn a_migration_interrupted_at_any_write_is_all_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = journal_v12(&dir);
    let before = fs::read(&path).unwrap();
    let completed_after = (0..1000).find(|writes| {
        fs::write(&path, &before).unwrap();
        let disk = Disk::opener(&Arc::new(AtomicUsize::new(*writes)));
        let completed = Journal::open_with(&path, disk, V14).is_ok();
        match load_as(&path, V12) {
            Ok(records) => assert!(!completed && records == records_v12(), "{writes} writes"),
            Err(error) => assert!(error.to_string().contains("format 14"), "{writes}: {error}"),
        }
        assert_eq!(load_as(&path, V14).unwrap(), records_v14(), "{writes} writes");
        completed
    });
    assert!(completed_after > Some(2), "{completed_after:?}");
}

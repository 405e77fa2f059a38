//! Opens the journal at the daemon's start, and counts the daemon's incarnations in it.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use lifeboat_protocol::Incarnation;

use super::{Journal, JournalError, Record};

/// The journal's record of the daemon's lives. Not a key of the protocol, whose keys begin with its
/// version byte.
const LIVES: &[u8] = b"\0lives";
/// How long a disk may take until the journal is open.
const OPENS_WITHIN: Duration = Duration::from_secs(30);

/// Opens the journal on a thread of its own, which ends with the program: a disk that hangs would keep the daemon from
/// saying so.
pub(crate) async fn open_in_time(
    path: PathBuf,
) -> anyhow::Result<(Journal, Incarnation, Vec<Record>)> {
    let (told, opened) = tokio::sync::oneshot::channel();
    let name = path.display().to_string();
    std::thread::Builder::new().name("journal-open".into()).spawn(move || {
        // Nobody waits for it any more if it took too long.
        let _ = told.send(open_journal(&path));
    })?;
    match tokio::time::timeout(OPENS_WITHIN, opened).await {
        Ok(opened) => opened.context("the journal could not be opened")?,
        Err(_) => anyhow::bail!(
            "the journal {name} cannot be opened: its disk has not answered for {} s. Bring its storage back \
             and start the daemon again",
            OPENS_WITHIN.as_secs()
        ),
    }
}

fn open_journal(path: &Path) -> anyhow::Result<(Journal, Incarnation, Vec<Record>)> {
    let mut journal = Journal::open(path)?;
    let mut records = journal.load()?;
    let former = records
        .iter()
        .find(|(key, _)| key == LIVES)
        .and_then(|(_, value)| Some(u64::from_be_bytes(value.as_slice().try_into().ok()?)));
    records.retain(|(key, _)| key != LIVES);
    for (key, value) in &records {
        let checked = lifeboat_protocol::journal::check(key, value);
        checked.and(lifeboat_protocol::ownership::check_record(key, value)).map_err(|error| {
            let reason = format!("it has a record unknown to this version: {error}");
            JournalError::Damaged { path: path.to_owned(), reason }
        })?;
    }
    // Seconds since 1970 keep lives apart even if a journal is lost; they decide nothing else.
    let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let life = former.map_or(0, |former| former + 1).max(today);
    journal.put(LIVES, &life.to_be_bytes())?;
    Ok((journal, Incarnation(life), records))
}

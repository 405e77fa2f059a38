//! The journal's format version, and the migrations between versions.
//!
//! The version is stored in a table of its own. It is also the first byte of the protocol's keys and
//! values, so a migration rewrites the keys too: otherwise a later removal would miss its record.
//! Records whose key starts with another byte have formats of their own and are not migrated.
//!
//! To change the format, raise [`journal::VERSION`], append a [`Step`] to [`Format::CURRENT`], and add a
//! journal of the new version to `tests/compat`.

use lifeboat_protocol::{journal, journal_12};
use redb::{Database, ReadableDatabase, TableDefinition, TableError, WriteTransaction};

use super::{Change, Record};

const VERSION_TABLE: TableDefinition<(), u8> = TableDefinition::new("format");
/// The version of release 0.1.0. Journals of this version have no version table.
const OLDEST: u8 = 12;
/// The start of the reason for refusing a newer journal.
pub(super) const NEWER: &str = "a newer release of lifeboat wrote it";

/// Converts all records from one version to the next. Keys and values come and go without their version
/// byte. A step needs its own copy of any type that changes later.
pub(super) type Step = fn(Vec<Record>) -> Result<Vec<Record>, String>;

/// A format, defined by the steps that lead to it from [`OLDEST`].
#[derive(Clone, Copy)]
pub(super) struct Format(pub(super) &'static [Step]);

const _: () = assert!(
    Format::CURRENT.version() == journal::VERSION,
    "each journal version needs a migration step"
);

impl Format {
    pub(super) const CURRENT: Self = Self(&[separate_savings]);

    pub(super) const fn version(self) -> u8 {
        OLDEST + self.0.len() as u8
    }

    /// The changes that bring `records` from version `from` to this format, or why there are none.
    pub(super) fn migrate(self, from: u8, records: Vec<Record>) -> Result<Vec<Change>, String> {
        let to = self.version();
        if from > to {
            return Err(format!("{NEWER} in format {from}, and this release reads up to {to}"));
        }
        let done = from.checked_sub(OLDEST).ok_or(format!("no release wrote its format {from}"))?;
        let (mut changes, mut bodies) = (Vec::new(), Vec::new());
        for (key, value) in records {
            let Some(key_body) = key.strip_prefix(&[from]) else { continue };
            let Some(value_body) = value.strip_prefix(&[from]) else {
                return Err(format!("a key of format {from} has a value of another format"));
            };
            bodies.push((key_body.to_vec(), value_body.to_vec()));
            changes.push(Change::Remove { key });
        }
        for (step, version) in self.0[usize::from(done)..].iter().zip(from..) {
            bodies = step(bodies)
                .map_err(|reason| format!("migration from format {version} failed: {reason}"))?;
        }
        let versioned = |body: Vec<u8>| [vec![to], body].concat();
        let put = |(key, value)| Change::Put { key: versioned(key), value: versioned(value) };
        changes.extend(bodies.into_iter().map(put));
        Ok(changes)
    }
}

/// From 12 to 13: savings become records of their own.
fn separate_savings(records: Vec<Record>) -> Result<Vec<Record>, String> {
    let versioned = |body: Vec<u8>| [vec![OLDEST], body].concat();
    let convert = |(key, value)| match journal_12::up(&versioned(key), &versioned(value)) {
        Ok((key, value)) => Ok((key[1..].to_vec(), value[1..].to_vec())),
        Err(error) => Err(format!("a record is unreadable: {error}")),
    };
    records.into_iter().map(convert).collect()
}

pub(super) fn stored_version(store: &Database) -> Result<u8, redb::Error> {
    let table = match store.begin_read()?.open_table(VERSION_TABLE) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(OLDEST),
        table => table?,
    };
    let version = redb::ReadableTable::get(&table, ())?.map(|version| version.value());
    version.ok_or_else(|| redb::Error::Corrupted("the format version is missing".to_owned()))
}

pub(super) fn store_version(
    transaction: &WriteTransaction,
    version: u8,
) -> Result<(), redb::Error> {
    if version != OLDEST {
        transaction.open_table(VERSION_TABLE)?.insert((), version)?;
    }
    Ok(())
}

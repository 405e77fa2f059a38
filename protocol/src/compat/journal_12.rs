//! Converts journal records of version 12, which stores savings as outcomes.

use alloc::vec::Vec;

use super::outcomes::{to_fact, to_outcome};
use crate::{
    journal::{Change, Entry, Key, PREVIOUS, Value},
    message::frame::Fact,
    wire::DecodeError,
};

type Record = (Vec<u8>, Vec<u8>);

/// Converts one record to version 13. Keys and values include their version byte.
///
/// # Errors
/// [`DecodeError`] if the record is unreadable.
pub fn up(key: &[u8], value: &[u8]) -> Result<(Vec<u8>, Vec<u8>), DecodeError> {
    let mut entry = Entry::read(key, value)?;
    if let Entry::Public(Key::Outcome(id, _), Value::Outcome(outcome)) = &entry
        && let Fact::Measured(id, vm, measured) = to_fact((*id, outcome.clone()))
    {
        entry = Entry::Savings(id, vm, measured);
    }
    Ok(entry.encode())
}

/// Converts the records of a store that was not migrated. `changes` rewrite them there: under its old key, a record
/// would survive its removal.
pub(crate) fn upgrade(
    records: &[Record],
    changes: &mut Vec<Change>,
) -> Result<Vec<Record>, DecodeError> {
    let (old, mut all): (Vec<_>, Vec<_>) =
        records.iter().cloned().partition(|(key, _)| key.first() == Some(&PREVIOUS));
    let current = all.len();
    for (old_key, value) in old {
        let (key, value) = up(&old_key, &value)?;
        changes.push(Change { key: old_key, value: None });
        if all[..current].iter().all(|(newer, _)| *newer != key) {
            changes.push(Change { key: key.clone(), value: Some(value.clone()) });
            all.push((key, value));
        }
    }
    Ok(all)
}

impl From<Entry> for (Key, Value) {
    fn from(entry: Entry) -> Self {
        match entry {
            Entry::Public(key, value) => (key, value),
            Entry::Savings(id, vm, measured) => {
                let (id, outcome) =
                    to_outcome(Fact::Measured(id, vm, measured)).expect("savings have this form");
                (Key::Outcome(id, vm), Value::Outcome(outcome))
            }
        }
    }
}

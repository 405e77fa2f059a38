//! Checks a format against the fixtures in `tests/compat/`. For tests only.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{Format, decode, encode, list};

/// A file or directory of the stores that release `deba3da` wrote.
pub fn released(name: &str) -> PathBuf {
    fixtures().join("stores-deba3da").join(name)
}

/// Returns the released records in a file or directory.
///
/// # Panics
///
/// Unless each opens whole, and equals its fixture of the present version when written and when read back.
/// With `RECORD_STORES` set, a missing fixture of that version is recorded. Also calls [`check_kind`].
pub fn check<T: Format>(name: &str) -> Vec<T> {
    check_kind::<T>();
    let path = released(name);
    let paths = if path.is_dir() { list(&path).unwrap() } else { vec![path] };
    assert!(!paths.is_empty(), "{name} is empty");
    paths.iter().map(|path| check_file(path)).collect()
}

/// Returns every record of this kind that release `11e0f5e7` wrote.
///
/// # Panics
///
/// Unless there is one, and each still has all its values when it is written again. Also calls [`check_recent`].
pub fn check_kind<T: Format>() -> Vec<T> {
    check_recent::<T>();
    let records = check_recording("stores-11e0f5e7");
    // That release writes `recoveries` only in a cluster with an earlier one.
    assert!(!records.is_empty() || T::KIND == "recoveries", "no {} was recorded", T::KIND);
    records
}

/// Checks the records of this kind that releases `224fcb66` and `552b6ca3` wrote.
///
/// # Panics
///
/// Unless the latter wrote one, and each still has all its values when it is written again.
pub fn check_recent<T: Format>() {
    check_recording::<T>("stores-224fcb66");
    let records = check_recording::<T>("stores-552b6ca3");
    // That release only reads `recoveries`.
    assert!(!records.is_empty() || T::KIND == "recoveries", "552b6ca3 has no {}", T::KIND);
}

/// Checks a fixture with fields that `deba3da` never wrote. Also calls [`check_kind`].
///
/// # Panics
///
/// Unless it opens whole.
pub fn check_optional<T: Format>() {
    check_kind::<T>();
    check_unreleased::<T>();
}

/// Checks the fixture of a format that `11e0f5e7` did not write. Also calls [`check_recent`].
///
/// # Panics
///
/// Unless it opens whole.
pub fn check_unreleased<T: Format>() {
    check_recent::<T>();
    let name = format!("stores-v{}/optional/{}.json", T::VERSION, T::KIND);
    let stored = fs::read(fixtures().join(name)).unwrap();
    assert_eq!(json(&encode(&decode::<T>(&stored).unwrap()).unwrap()), json(&stored));
}

/// A damaged and a newer variant of a file of version 1.
pub fn unreadable(sound: &str) -> [String; 2] {
    [sound[..sound.len() / 2].to_owned(), sound.replacen(r#""version":1"#, r#""version":99"#, 1)]
}

/// Returns the records of this kind in a recording. Each must keep all its values when it is written again.
fn check_recording<T: Format>(recording: &str) -> Vec<T> {
    let header = format!(r#"{{"format":"{}","#, T::KIND);
    let mut records = Vec::new();
    for path in files_below(&fixtures().join(recording)) {
        let old = fs::read(&path).unwrap();
        if old.starts_with(header.as_bytes()) {
            let record = decode::<T>(&old).unwrap();
            let (before, after) = (fields(&old), fields(&encode(&record).unwrap()));
            assert!(contains(&after, &before), "{path:?}: {before} became {after}");
            records.push(record);
        }
    }
    records
}

fn check_file<T: Format>(path: &Path) -> T {
    let old = fs::read(path).unwrap();
    let record = decode::<T>(&old).unwrap();
    let new = encode(&record).unwrap();
    let name = path.strip_prefix(released("")).unwrap();
    let (before, after) = (fields(&old), fields(&new));
    // A bare value has moved to `data`.
    assert!(before == after || before == after["data"], "{name:?}: {before} became {after}");

    let fixture = fixtures().join(format!("stores-v{}", T::VERSION)).join(name);
    if std::env::var_os("RECORD_STORES").is_some() && !fixture.exists() {
        crate::replace(&fixture, &new, crate::PUBLIC).unwrap();
    }
    let expected = fs::read(&fixture).expect("a new version needs a fixture: set RECORD_STORES");
    for written in [new, encode(&decode::<T>(&expected).unwrap()).unwrap()] {
        assert_eq!(json(&written), json(&expected), "{name:?} changed: raise its VERSION");
    }
    record
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files_below(&entry.unwrap().path())).collect()
}

/// Equality, except that the objects in `whole` may have further keys.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(key, part)| whole.get(key).is_some_and(|it| contains(it, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(it, part)| contains(it, part))
        }
        _ => whole == part,
    }
}

fn fields(file: &[u8]) -> Value {
    let mut value = json(file);
    if let Some(object) = value.as_object_mut() {
        object.retain(|key, _| key != "format" && key != "version");
    }
    value
}

fn json(file: &[u8]) -> Value {
    serde_json::from_slice(file).unwrap()
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat")
}

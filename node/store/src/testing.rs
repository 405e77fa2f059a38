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
/// With `RECORD_STORES` set, a missing fixture of that version is recorded.
pub fn check<T: Format>(name: &str) -> Vec<T> {
    let path = released(name);
    let paths = if path.is_dir() { list(&path).unwrap() } else { vec![path] };
    assert!(!paths.is_empty(), "{name} is empty");
    paths.iter().map(|path| check_file(path)).collect()
}

/// Checks a fixture with fields that no released record has.
///
/// # Panics
///
/// Unless it opens whole.
pub fn check_optional<T: Format>() {
    let name = format!("stores-v{}/optional/{}.json", T::VERSION, T::KIND);
    let stored = fs::read(fixtures().join(name)).unwrap();
    assert_eq!(json(&encode(&decode::<T>(&stored).unwrap()).unwrap()), json(&stored));
}

/// A damaged and a newer variant of a file of version 1.
pub fn unreadable(sound: &str) -> [String; 2] {
    [sound[..sound.len() / 2].to_owned(), sound.replacen(r#""version":1"#, r#""version":99"#, 1)]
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

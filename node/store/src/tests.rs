use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Names {
    names: Vec<String>,
}

impl Format for Names {
    const KIND: &'static str = "names";
    const VERSION: u32 = 2;

    fn upgrade(version: u32, file: &[u8]) -> serde_json::Result<Self> {
        match version {
            0 => serde_json::from_slice(file).map(|names| Self { names }),
            _ => serde_json::from_slice(file),
        }
    }
}

const FILE: &str = r#"{"format":"names","version":2,"names":["db"]}"#;

fn db() -> Names {
    Names { names: vec!["db".into()] }
}

#[test]
fn a_record_is_written_read_and_removed() {
    let top = tempfile::tempdir().unwrap();
    let (directory, path) = (top.path().join("a/b"), top.path().join("a/b/names.json"));
    assert_eq!((read::<Names>(&path).unwrap(), list(&directory).unwrap()), (None, vec![]));
    write(&path, &db(), PRIVATE).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), FILE);
    assert_eq!(read(&path).unwrap(), Some(db()));
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&directory), mode(&path)), (0o700, 0o600));
    remove::<Names>(&path).and_then(|()| remove::<Names>(&path)).unwrap();
    assert!(list(&directory).unwrap().is_empty());
}

#[test]
fn earlier_versions_are_upgraded() {
    for file in [r#"["db"]"#, r#" {"version": 1, "names": ["db"]}"#, &FILE.replace('2', "1")] {
        assert_eq!(decode::<Names>(file.as_bytes()).unwrap(), db(), "{file}");
    }
}

#[test]
fn a_damaged_or_newer_file_is_refused_and_kept() {
    let top = tempfile::tempdir().unwrap();
    let path = top.path().join("names.json");
    let cut = (0..FILE.len()).map(|length| (FILE[..length].to_owned(), "damaged"));
    let others = [
        (FILE.replacen("names", "other", 1), "damaged"),
        (FILE.replace("version", "vers1on"), "damaged"),
        (format!("{FILE}}}"), "damaged"),
        (FILE.replace('2', "3"), "newer release"),
        (r#"{"format":"names","version":3}"#.into(), "newer release"),
    ];
    for (text, expected) in cut.chain(others) {
        fs::write(&path, &text).unwrap();
        for result in
            [read::<Names>(&path).map(drop), write(&path, &db(), PUBLIC), remove::<Names>(&path)]
        {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("names.json"), "{text}: {error}");
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
}

#[test]
fn an_inaccessible_directory_is_not_an_empty_one() {
    let top = tempfile::tempdir().unwrap();
    let (file, link) = (top.path().join("file"), top.path().join("link"));
    fs::write(&file, "").unwrap();
    symlink("unmounted", &link).unwrap();
    for directory in [file, link] {
        assert!(matches!(list(&directory).unwrap_err().cause, Cause::Read(_)));
        assert!(matches!(read::<Names>(&directory.join("x")).unwrap_err().cause, Cause::Read(_)));
    }
}

#[test]
fn a_leftover_is_not_followed_and_a_failure_keeps_the_old_contents() {
    let top = tempfile::tempdir().unwrap();
    let [path, new, other] = ["x.xml", "x.xml.new", "other"].map(|name| top.path().join(name));
    symlink(&other, &new).unwrap();
    replace(&path, b"old", PUBLIC).unwrap();
    assert!(!other.exists());
    fs::create_dir(&new).unwrap();
    assert!(matches!(replace(&path, b"new", PUBLIC).unwrap_err().cause, Cause::Write(_)));
    assert_eq!(fs::read(&path).unwrap(), b"old");
}

#[test]
fn a_record_that_clashes_with_the_header_is_not_written() {
    #[derive(Serialize, Deserialize)]
    struct Clash {
        version: u32,
    }
    impl Format for Clash {
        const KIND: &'static str = "clash";
        const VERSION: u32 = 1;
    }
    assert!(encode(&Clash { version: 1 }).is_err());
}

//! Checks the reference pages of the manual against the program.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use lifeboat_config::{Config, ConfigError, shared::Setting};
use lifeboat_protocol::codes::Code;

const PAGES: [&str; 3] = ["commands.md", "settings.md", "codes.md"];

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn lifeboat() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lifeboat"));
    command.env_clear();
    command
}

fn generated(page: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    assert!(lifeboat().arg("reference").arg(directory.path()).status().unwrap().success());
    fs::read_to_string(directory.path().join(page)).unwrap()
}

/// The cells of each row that begins with a code or a key.
fn rows(page: &str) -> Vec<Vec<String>> {
    let cells = |row: &str| row.split(" | ").map(|it| it.trim_matches('`').to_owned()).collect();
    generated(page).lines().filter_map(|row| row.strip_prefix("| `")).map(cells).collect()
}

#[track_caller]
fn assert_lists(file: &str, listed: Vec<String>, real: &BTreeSet<String>) {
    let unique = BTreeSet::from_iter(listed.iter().cloned());
    let missing = Vec::from_iter(real.difference(&unique));
    let surplus = Vec::from_iter(unique.difference(real));
    assert!(
        missing.is_empty() && surplus.is_empty(),
        "node/cli/src/reference/{file} lacks {missing:?}, and should not have {surplus:?}"
    );
    assert_eq!(listed.len(), unique.len(), "{file} lists something twice");
}

#[test]
fn the_committed_pages_are_the_generated_ones() {
    for page in PAGES {
        let committed = fs::read_to_string(project().join("docs/reference").join(page));
        assert!(
            committed.is_ok_and(|it| it == generated(page)),
            "docs/reference/{page} is stale; run `\"$(tests/check build)\" reference docs/reference`"
        );
    }
}

/// The code below a directory without its tests, and without white space.
fn source(directory: &Path) -> String {
    let paths = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
    let paths = paths.filter(|it| it.file_stem().is_some_and(|it| it != "tests"));
    String::from_iter(paths.map(|path| match path.is_dir() {
        true => source(&path),
        false if path.extension().is_some_and(|it| it == "rs") => {
            let text = fs::read_to_string(path).unwrap();
            text.split("#[cfg(test)]\nmod tests {").next().unwrap().split_whitespace().collect()
        }
        false => String::new(),
    }))
}

/// The drivers have no catalogue, so their codes are read from their source.
#[test]
fn the_codes_are_those_of_the_catalogue_and_of_the_drivers() {
    let listed = Vec::from_iter(rows("codes.md").into_iter().map(|row| row[0].clone()));
    let crates = ["hypervisor", "replica", "store", "daemon"];
    let drivers = crates.map(|it| source(&project().join("node").join(it).join("src"))).concat();
    let mut real = BTreeSet::from_iter(Code::ALL.iter().map(|it| it.name().to_owned()));
    for start in ["::blocker(\"", "::warning(\"", "blocked(\"", "CODE:&str=\""] {
        let texts = drivers.split(start).skip(1).filter_map(|it| it.split('"').next());
        real.extend(texts.map(str::to_owned));
    }
    // Some codes reach their finding through a table or a variable.
    real.extend(listed.iter().filter(|it| drivers.contains(&format!("\"{it}\""))).cloned());
    assert_lists("codes.txt", listed, &real);
}

/// The keys that the parser offers in place of an unknown one, after this header. `None` if that is no table.
fn keys_under(header: &str) -> Option<Vec<String>> {
    let host = "name = \"a1\"\n";
    let node = "[[node]]\nname = \"a1\"\nsite = \"a\"\naddress = \"192.0.2.1:7420\"\n\
                peer = \"12D3KooWNN4Vf9kQCqAGmqpm3vADxwrJM1LGcRYJUUNd6jnjWF2C\"\n";
    let text = match header {
        "[name]" | "[node]" => format!("{header}\nqqqqqqqq = 1\n"),
        _ => format!("{host}{header}\nqqqqqqqq = 1\n{node}"),
    };
    let Err(ConfigError::Invalid { problems, .. }) = Config::parse(Path::new("/f"), &text) else {
        panic!("an unknown key was accepted: {text}")
    };
    let unknown = problems.iter().find(|it| it.what.starts_with("unknown key \"qqqqqqqq\""))?;
    let (_, keys) = unknown.what.split_once("valid keys are ").unwrap();
    Some(keys.split(", ").map(str::to_owned).collect())
}

#[test]
fn the_settings_are_those_that_the_parser_accepts() {
    let real = keys_under("").unwrap().into_iter().flat_map(|name| {
        match keys_under(&format!("[{name}]")) {
            Some(keys) => Vec::from_iter(keys.iter().map(|key| format!("{name}.{key}"))),
            None => vec![name],
        }
    });
    let without_names =
        |key: &str| Vec::from_iter(key.split('.').filter(|it| *it != it.to_uppercase())).join(".");
    let listed = rows("settings.md").iter().map(|row| without_names(&row[0])).collect();
    assert_lists("settings.txt", listed, &real.collect());
}

/// The daemon reads each key as a [`Setting`], and the command refuses some keys before it asks a daemon.
#[test]
fn the_shared_settings_are_those_that_config_set_accepts() {
    let directory = tempfile::tempdir().unwrap();
    let is_accepted = |key: &str| {
        key.parse::<Setting>().is_ok() && {
            let mut set = lifeboat();
            set.args(["config", "set", &format!("{key}=1"), "--socket"]);
            let done = set.arg(directory.path().join("no-daemon")).output().unwrap();
            String::from_utf8_lossy(&done.stderr).contains("[daemon-down]")
        }
    };
    for row in rows("settings.md") {
        let (key, shared) = (&row[0], row[2].as_str());
        assert_eq!(is_accepted(key), shared.starts_with("Cluster"), "{key}");
        assert_eq!(is_accepted(&format!("site.a.{key}")), shared.ends_with("site"), "{key}");
    }
}

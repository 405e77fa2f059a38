//! Enforces which part of the daemon may import which, and what the command line may take from it. Cargo does the same
//! between whole crates. Test code is exempt.

use std::{fs, path::Path};

/// Any module may import these.
const SHARED: &str = "units legible gate identity lifeline logging problem test_results lifeboat_store lifeboat_protocol::codes lifeboat_protocol::problem lifeboat_protocol::shell lifeboat_protocol::restart::Consent";

/// A directory or file below `node/`, without `src/`, and what it may import. Matching rows add up.
const RULES: &[(&str, &str)] = &[
    ("daemon/drivers/", "drivers config lifeboat_protocol lifeboat_carrier lifeboat_hypervisor"),
    (
        "daemon/daemon/",
        "daemon drivers control api config lifeboat_protocol lifeboat_carrier lifeboat_hypervisor",
    ),
    (
        "daemon/gate/",
        "lifeboat_protocol::ids lifeboat_protocol::ownership lifeboat_hypervisor::VmId lifeboat_hypervisor::preflight::Finding lifeboat_hypervisor::optional lifeboat_hypervisor::replicas::LocalDisk",
    ),
    ("daemon/guard/", "config drivers::clock drivers::membership lifeboat_protocol"),
    ("daemon/guard/client.rs", "drivers::carrier::own_program"),
    ("daemon/guard/guests.rs", "drivers::hypervisor::convert lifeboat_hypervisor"),
    (
        "daemon/arbiter/",
        "config drivers::clock drivers::membership drivers::lock lifeboat_protocol",
    ),
    // Each of these three is built on those before it.
    ("daemon/definitions/", "drivers config lifeboat_protocol lifeboat_hypervisor"),
    (
        "daemon/replication/",
        "definitions drivers api config lifeboat_protocol lifeboat_carrier lifeboat_hypervisor lifeboat_replica::round lifeboat_replica::session",
    ),
    (
        "daemon/recovery/",
        "definitions replication drivers api config lifeboat_protocol lifeboat_hypervisor lifeboat_recovery",
    ),
    ("daemon/daemon/", "definitions replication recovery lifeboat_recovery"),
    ("daemon/drivers/decider/", "lifeboat_recovery"),
    ("daemon/drivers/boots/", "lifeboat_recovery::Request"),
    ("daemon/gate/", "lifeboat_recovery"),
    ("daemon/drivers/requests/body.rs", "api::variants"),
    // Recoveries that releases without ownership records have stored.
    ("daemon/definitions/kept.rs", "compat::claims"),
    ("daemon/daemon/standby/", "compat::claims"),
    ("daemon/compat/claims.rs", "lifeboat_hypervisor lifeboat_protocol"),
    (
        "config/",
        "lifeboat_protocol::Config lifeboat_hypervisor::preflight lifeboat_hypervisor::confinement",
    ),
    ("config/services.rs", "lifeboat_hypervisor::inheritance"),
    ("config/replication.rs", "lifeboat_replica::calendar"),
    (
        "config/failover.rs",
        "lifeboat_protocol::ids lifeboat_protocol::leases lifeboat_hypervisor::VmId",
    ),
    ("cli/failover/change.rs", "lifeboat_protocol::leases::OptIn"),
    ("api/owners.rs", "lifeboat_protocol::ownership"),
    ("render/", "api"),
    ("cli/", "api control config render"),
    ("demo/", "api control config render lifeboat_embedded"),
    // The launchers.
    (
        "cli/processes.rs",
        "daemon drivers::carrier::process drivers::carrier::broker lifeboat_carrier lifeboat_embedded",
    ),
    ("cli/demo.rs", "lifeboat_demo"),
    ("cli/args/", "lifeboat_demo::DemoOptions"),
    // Findings are plain data, sent as the hypervisor reports them.
    ("api/at_risk.rs", "lifeboat_hypervisor::preflight"),
    ("api/checks.rs", "lifeboat_hypervisor::preflight"),
    ("api/diagnosis.rs", "lifeboat_hypervisor::preflight"),
    ("api/problem.rs", "lifeboat_hypervisor::preflight::Finding"),
    // Formulas, wording and constants that must match the protocol's.
    ("api/measure.rs", "lifeboat_protocol::vm::precopy_time"),
    ("render/words.rs", "lifeboat_protocol::view lifeboat_protocol::node::foresight"),
    ("cli/names.rs", "lifeboat_protocol::selection::Patterns"),
    ("cli/status.rs", "lifeboat_present::cluster"),
    ("cli/restore.rs", "lifeboat_present::cluster"),
    ("cli/web/snapshot.rs", "lifeboat_present::outlook"),
    ("cli/replicas/list.rs", "lifeboat_present::cluster"),
    ("daemon/daemon/services/present.rs", "lifeboat_present"),
    ("cli/status/differences.rs", "lifeboat_hypervisor::preflight::Finding"),
    // `doctor` also works without a daemon.
    (
        "cli/doctor.rs",
        "drivers::preflight::ports lifeboat_hypervisor::preflight lifeboat_hypervisor::optional::HAS_LIBVIRT",
    ),
    // `cleanup` runs after the daemon has stopped.
    ("cli/cleanup.rs", "drivers::hypervisor::withdraw lifeboat_hypervisor::withdrawal"),
    // `join` runs before this host has a daemon.
    ("cli/membership/join.rs", "drivers::membership"),
    ("cli/failover/arbiter.rs", "drivers::membership"),
    ("cli/replicas/host_shutdown.rs", "lifeboat_daemon::drivers::systemd::is_stopping"),
    // libvirt's hook runs before the daemon.
    (
        "cli/replicas/probe.rs",
        "drivers::transport lifeboat_protocol::ids lifeboat_protocol::ownership",
    ),
    // Chooses the problem code when the daemon cannot start.
    ("cli/failure.rs", "drivers::journal::JournalError"),
];

const CRATES: [&str; 6] = ["api", "cli", "config", "daemon", "demo", "render"];
/// The parts of the product, as a crate's root names them. Any other name there is the crate's own.
const PARTS: &str =
    "api compat config control daemon definitions drivers recovery render replication";
/// Files that only re-export or call the others.
const EXEMPT: [&str; 2] = ["daemon/lib.rs", "daemon/fuzz.rs"];

/// Expands the path or `use` tree at the start of `text`. Returns the text after it.
fn expand<'a>(prefix: &str, text: &'a str, paths: &mut Vec<String>) -> &'a str {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_:*".contains(c)).unwrap_or(text.len());
    let (path, mut rest) = (format!("{prefix}{}", &text[..end]), &text[end..]);
    if !(path.ends_with("::") && rest.starts_with('{')) {
        paths.extend((end > 0).then_some(path));
        return rest;
    }
    while !rest.starts_with('}') {
        rest = expand(&path, &rest[1..], paths);
        rest = &rest[rest.find([',', '}']).expect("the braces match")..];
    }
    &rest[1..]
}

/// The imports in `source` that `file` may not have.
fn violations(file: &str, source: &str) -> Vec<String> {
    let product = source.split("mod tests {").next().unwrap_or_default();
    let code: Vec<&str> = product.lines().filter(|line| !line.trim().starts_with("//")).collect();
    let (code, mut paths) = (code.join("\n"), Vec::new());
    // A crate's root names the crates that it is built on.
    let code = code
        .lines()
        .filter(|line| !(file.ends_with("/lib.rs") && line.starts_with("use lifeboat_")));
    let code = Vec::from_iter(code).join("\n");
    let depth = file.trim_end_matches("/mod.rs").matches('/').count();
    for root in ["crate::", "super::", "lifeboat_"] {
        for (at, _) in code.match_indices(root).filter(|(at, _)| !code[..*at].ends_with([':', '"']))
        {
            expand("", &code[at..], &mut paths);
        }
    }
    let rows = RULES.iter().filter(|(place, _)| file.starts_with(place)).map(|(_, row)| *row);
    let allowed: Vec<&str> = rows.chain([SHARED]).flat_map(str::split_whitespace).collect();
    paths.retain(|path| {
        let stays_inside = (1..depth).contains(&path.matches("super::").count());
        let path =
            format!("{}::", path.trim_start_matches("crate::").trim_start_matches("super::"));
        let is_below = |prefix: &str| path.starts_with(&format!("{prefix}::"));
        let is_own = file.starts_with("api/") && (is_below("control") || is_below("compat"))
            // Other crates have modules of these names.
            || !file.starts_with("daemon/") && ["definitions", "recovery", "replication"].into_iter().any(is_below);
        let is_foreign = path.starts_with("lifeboat_") || PARTS.split(' ').any(is_below) && !is_own;
        !stays_inside && is_foreign && !allowed.iter().copied().any(is_below)
    });
    paths
}

#[test]
fn modules_import_only_what_they_may() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pending = Vec::from(CRATES.map(|name| root.join(name).join("src")));
    let (mut files, mut found) = (Vec::new(), Vec::new());
    while let Some(path) = pending.pop() {
        let file = path.strip_prefix(root).unwrap().to_str().unwrap().replacen("/src", "", 1);
        let is_test = ["tests", "tests.rs", "samples"].iter().any(|name| path.ends_with(name));
        if path.is_dir() && !is_test {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if file.ends_with(".rs") && !is_test && !EXEMPT.contains(&file.as_str()) {
            let wrong = violations(&file, &fs::read_to_string(&path).unwrap());
            found.extend(wrong.into_iter().map(|path| format!("{file} imports {path}")));
            files.push(file);
        }
    }
    assert!(found.is_empty(), "{found:#?}");
    for (place, _) in RULES {
        assert!(files.iter().any(|file| file.starts_with(place)), "{place} does not exist");
    }
}

#[test]
fn forbidden_imports_are_found_in_every_form() {
    let check = |source, expect: &[&str]| assert_eq!(violations("render/a.rs", source), expect);
    check(
        "use crate::{api::{A, B as C}, daemon::{self, x::Y},};",
        &["crate::daemon::self", "crate::daemon::x::Y"],
    );
    check("fn f() { crate::config::init(); }", &["crate::config::init"]);
    check("use super::{config, words};", &["super::config"]);
    check("use lifeboat_protocol::{Node, problem};", &["lifeboat_protocol::Node"]);
    check(r#"const TARGET: &str = "lifeboat_daemon::daemon";"#, &[]);
    check("/// See [`crate::daemon`].\nmod tests { use crate::config; }", &[]);
}

#[test]
fn the_product_does_not_depend_on_the_simulator() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let crates =
        fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path()).chain([root.into()]);
    let manifests = Vec::from_iter(crates.flat_map(|it| fs::read_to_string(it.join("Cargo.toml"))));
    assert!(manifests.len() > CRATES.len());
    for manifest in manifests {
        let product = manifest.split("[dev-dependencies]").next().unwrap();
        assert!(!product.contains("lifeboat-sim-net"), "{product}");
    }
}

#[test]
fn only_the_hypervisor_crate_differs_between_the_builds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let crates = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    let others = crates.chain([root.into()]).filter(|it| !it.ends_with("hypervisor"));
    let mut pending = Vec::from_iter(others.map(|it| it.join("src")).filter(|it| it.is_dir()));
    assert!(pending.len() > CRATES.len());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") {
            let differs = fs::read_to_string(&path).unwrap().contains("feature = \"");
            assert!(!differs, "{path:?} tests for a feature; use lifeboat_hypervisor::optional");
        }
    }
}

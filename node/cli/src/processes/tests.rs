//! What a panic does to each long-lived process.
//!
//! The process is this test program, started again. It runs the real command, beside a thread that takes [`obey`]'s
//! orders from standard input.

use std::{
    env,
    fs::{self, File},
    io::{self, Write},
    path::PathBuf,
    process::{self, Child, Command, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

use lifeboat_carrier::{AcceptMove, Channel, Client, GuestState, SetMove};
use lifeboat_demo::cluster::free_port;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Handle, Runtime};
use tracing::{Event, Metadata, Subscriber, span};

use crate::{
    args,
    config::Config,
    daemon,
    identity::NodeIdentity,
    panics::{self, EXIT_STATUS},
    run_as_program,
};

/// The command line of the process, one word a line.
const WORDS: &str = "LIFEBOAT_TEST_WORDS";
/// Instead of a command: the library's daemon, whose carrier supervisor panics.
const LIBRARY: &str = "library";
const PATIENCE: Duration = Duration::from_secs(120);

/// In a process that a test has started, runs its command and exits.
fn run_if_child() {
    let Ok(words) = env::var(WORDS) else { return };
    let (words, runtime) = (Vec::from_iter(words.lines()), Runtime::new().unwrap());
    if let [LIBRARY, .., file] = words[..] {
        tracing::subscriber::set_global_default(PanicsInSupervisor).unwrap();
        let result = runtime.block_on(daemon::run(Config::load(file.as_ref()).unwrap()));
        eprintln!("returned: {:#}", result.unwrap_err());
        process::exit(1);
    }
    let handle = runtime.handle().clone();
    thread::spawn(move || io::stdin().lines().for_each(|order| obey(&order.unwrap(), &handle)));
    let given = args::command().get_matches_from(["lifeboat"].into_iter().chain(words));
    let status = runtime.block_on(run_as_program(given));
    // As a thread may that outlives the runtime.
    assert!(thread::spawn(|| panic!("after the end")).join().is_err());
    process::exit((status != ExitCode::SUCCESS).into());
}

fn obey(order: &str, runtime: &Handle) {
    match order {
        "task" => drop(runtime.spawn(async { panic!("on purpose") })),
        "thread" => drop(thread::spawn(|| panic!("on purpose"))),
        "here" => panic!("on purpose"),
        "catch" => eprintln!("was caught: {}", panics::catch(|| panic!("bad data")).is_err()),
        "await post-copy" => until(order, lifeboat_carrier::is_in_use),
        _ => unreachable!("{order}"),
    }
}

/// The supervisor logs that it has started a carrier.
struct PanicsInSupervisor;

impl Subscriber for PanicsInSupervisor {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().ends_with("carrier::supervisor")
    }
    fn event(&self, _: &Event<'_>) {
        panic!("on purpose");
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[track_caller]
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "waited in vain: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

struct Host(TempDir);

impl Host {
    fn new() -> Self {
        run_if_child();
        let host = Self(tempfile::tempdir_in("/tmp").unwrap());
        let (top, port) = (host.0.path().display(), free_port().unwrap());
        let init = format!(
            "init a1 --site a --hypervisor embedded --address {port} --dir {top} --run-dir {top}/run \
             --state-dir {top}/state"
        );
        let mut init = host.start_as(&init);
        assert_eq!(init.status(), Some(0), "{}", init.log());
        ["run", "state"].iter().for_each(|it| fs::create_dir_all(host.path(it)).unwrap());
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, words: &str) -> Process {
        self.start_as(&format!("{words} --config {}", self.path("lifeboat.toml").display()))
    }

    fn start_as(&self, words: &str) -> Process {
        let (file, log) = tempfile::NamedTempFile::new_in(&self.0).unwrap().keep().unwrap();
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
        command.env(WORDS, words.replace(' ', "\n")).env_remove("LIFEBOAT_LOG");
        command.stdin(Stdio::piped()).stdout(File::try_clone(&file).unwrap()).stderr(file);
        Process { child: command.spawn().unwrap(), log }
    }
}

struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn until_logged(&mut self, text: &str) {
        until(text, || {
            let (has_ended, log) = (self.child.try_wait().unwrap().is_some(), self.log());
            assert!(!has_ended || log.contains(text), "no `{text}` in {log}");
            log.contains(text)
        });
    }

    fn order(&mut self, order: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{order}").unwrap();
    }

    fn status(&mut self) -> Option<i32> {
        until("the process exits", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).unwrap();
    }
}

#[test]
fn a_daemon_logs_the_panic_of_a_task_and_exits_and_the_next_one_reports_that() {
    let host = Host::new();
    let mut daemon = host.start("node --json");
    daemon.until_logged("\"ready\"");
    daemon.order("task");
    assert_eq!(daemon.status(), Some(EXIT_STATUS));
    let log = daemon.log();
    let line = log.lines().find(|it| it.contains("on purpose")).expect(&log);
    let entry: Value = serde_json::from_str(line).expect(line);
    assert_eq!(entry["level"], "ERROR");
    assert!(line.contains("panicked at") && line.contains(file!()), "{line}");
    assert!(!log.contains("has crashed"), "{log}");

    let report = "the daemon of a1 has crashed within the last hour";
    let mut next = host.start("node");
    next.until_logged(report);
    let mut status = host.start("status");
    status.status();
    assert!(status.log().contains(report), "{}", status.log());
}

#[test]
fn every_other_process_exits_too() {
    let host = Host::new();
    let web = format!("web --listen {}", free_port().unwrap());
    for (words, ready) in [
        ("carrier", "the carrier is ready"),
        ("lease-guard", "the lease guard is ready"),
        (&web, "The page is at"),
    ] {
        for order in ["task", "thread"] {
            let mut process = host.start(words);
            process.until_logged(ready);
            process.order(order);
            assert_eq!(process.status(), Some(EXIT_STATUS), "{words}");
            assert!(process.log().contains("on purpose"), "{words}: {}", process.log());
        }
    }
    host.start("node").until_logged("the lease guard of a1 has crashed");
}

#[test]
fn a_clean_stop_succeeds_whatever_panics_after_it() {
    let host = Host::new();
    let mut daemon = host.start("node");
    daemon.until_logged("cannot be started");
    let kill = format!("kill {}", daemon.child.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    assert_eq!(daemon.status(), Some(0), "{}", daemon.log());
    assert!(daemon.log().contains("after the end") && !host.path("run/daemon.crashed").exists());
}

/// As the journal does when its database panics.
#[test]
fn a_panic_that_is_caught_on_purpose_ends_nothing_but_the_next_one_does() {
    let host = Host::new();
    let mut daemon = host.start("node --json");
    daemon.until_logged("\"ready\"");
    daemon.order("catch");
    daemon.until_logged("was caught: true");
    daemon.order("here");
    assert_eq!(daemon.status(), Some(EXIT_STATUS));
}

#[test]
fn a_carrier_finishes_a_post_copy_migration_before_it_exits() {
    let host = Host::new();
    let mut carrier = host.start("carrier");
    carrier.until_logged("the carrier is ready");
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect(&host.path("run/carrier.sock"))).unwrap();
    let accept = AcceptMove {
        move_id: "m".into(),
        from_peer: NodeIdentity::generate().peer_id().to_string(),
        channels: vec![Channel { name: "memory".into(), path: host.path("run/memory") }],
    };
    runtime.block_on(client.accept_move(accept)).unwrap();
    let ahead =
        SetMove { move_id: "m".into(), guest: Some(GuestState::Ahead), ..SetMove::default() };
    runtime.block_on(client.set_move(ahead)).unwrap();
    carrier.order("await post-copy");
    carrier.order("task");
    carrier.until_logged("the exit waits");
    assert!(carrier.log().contains("on purpose"));
    assert_eq!(runtime.block_on(client.status()).unwrap().moves[0].guest, GuestState::Ahead);
    // The exit may overtake the answer.
    let _ = runtime.block_on(client.close_move("m"));
    assert_eq!(carrier.status(), Some(EXIT_STATUS));
}

#[test]
fn without_the_hook_the_daemon_fails_when_a_permanent_task_ends() {
    let host = Host::new();
    let mut daemon = host.start(LIBRARY);
    daemon.until_logged("a bug has ended its task `carrier supervisor`");
    assert_eq!(daemon.status(), Some(1));
    assert!(host.path("run/daemon.crashed").exists());
}

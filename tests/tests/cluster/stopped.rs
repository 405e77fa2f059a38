//! What stopping the daemon means for its carrier.

use std::{
    fs::{self, File},
    io::Write,
    os::unix::net::{UnixDatagram, UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use lifeboat::demo::cluster::free_port;
use lifeboat_tests::{program, run_program};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A host without a hypervisor, which its daemon waits for.
struct Lone {
    directory: TempDir,
    daemon: Option<Child>,
}

impl Lone {
    fn new() -> Self {
        let directory = tempfile::tempdir_in("/tmp").expect("a directory");
        let at = |name: &str| directory.path().join(name).display().to_string();
        let address = free_port().expect("a port is free").to_string();
        let (run, state, dir) = (at("run"), at("state"), at(""));
        let words = ["init", "a1", "--site", "a", "--hypervisor", "embedded", "--address"];
        let places = [&address, "--dir", &dir, "--run-dir", &run, "--state-dir", &state];
        let all: Vec<&str> = words.into_iter().chain(places).collect();
        let made = run_program(&all).expect("it ends");
        assert_eq!(made.code, Some(0), "{}", made.text);
        Self { directory, daemon: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start(&mut self) {
        let log = File::options().create(true).append(true).open(self.path("log"));
        self.start_with(log.expect("a log").into());
    }

    fn start_with(&mut self, log: Stdio) {
        let daemon = Command::new(program())
            .args(["node", "--json", "--config"])
            .arg(self.path("lifeboat.toml"))
            .env("NOTIFY_SOCKET", self.path("notify"))
            .stdin(Stdio::null())
            .stderr(log)
            .spawn();
        self.daemon = Some(daemon.expect("the program can be run"));
        let answers = |socket: PathBuf| UnixStream::connect(socket).is_ok();
        until("both answer", || {
            answers(self.path("run/lifeboat.sock")) && answers(self.path("run/carrier.sock"))
        });
        until("the daemon has its carrier", || {
            self.lifeboat(&["status", "--json"]).1.contains("\"carrier_up\": true")
        });
    }

    fn daemon_pid(&self) -> u32 {
        self.daemon.as_ref().expect("it was started").id()
    }

    fn carrier_pid(&self) -> u32 {
        let text = fs::read_to_string(self.path("run/carrier.pid")).expect("it was started");
        text.trim().parse().expect("a number")
    }

    fn until_the_daemon_ends(&mut self) {
        let mut daemon = self.daemon.take().expect("it was started");
        until("the daemon has ended", || daemon.try_wait().expect("it is ours").is_some());
    }

    fn lifeboat(&self, words: &[&str]) -> (Option<i32>, String) {
        let config = self.path("lifeboat.toml").display().to_string();
        let all: Vec<&str> = words.iter().copied().chain(["--config", &config]).collect();
        let ended = run_program(&all).expect("it ends");
        (ended.code, ended.text)
    }

    fn carriers(&self) -> usize {
        let config = self.path("lifeboat.toml").display().to_string();
        let processes = fs::read_dir("/proc").expect("/proc is there").flatten();
        let lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
        let ours = |line: &Vec<u8>| {
            let mut words = line.split(|byte| *byte == 0);
            words.any(|word| word == b"carrier") && words.any(|word| word == config.as_bytes())
        };
        lines.filter(ours).count()
    }
}

impl Drop for Lone {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            // It may have ended by itself.
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        let config = self.path("lifeboat.toml").display().to_string();
        let _ = run_program(&["carrier", "--stop", "--config", &config]);
    }
}

fn terminate(pids: &[u32]) {
    for pid in pids {
        let pid = i32::try_from(*pid).ok().and_then(Pid::from_raw).expect("a process");
        kill_process(pid, Signal::TERM).expect("it runs");
    }
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !is_so() {
        assert!(Instant::now() < deadline, "not within 20 s: {what}");
        std::thread::sleep(Duration::from_millis(40));
    }
}

fn is_gone(pid: u32) -> bool {
    !Path::new(&format!("/proc/{pid}/cmdline")).exists()
}

#[test]
fn a_carrier_that_is_ended_with_its_daemon_stays_so() {
    let mut lone = Lone::new();
    lone.start();
    let carrier = lone.carrier_pid();
    terminate(&[carrier, lone.daemon_pid()]);
    lone.until_the_daemon_ends();
    until("the carrier exited", || is_gone(carrier));
    assert_eq!(lone.carriers(), 0);
}

#[test]
fn a_carrier_outlives_its_daemon_until_it_is_told_to_end() {
    let mut lone = Lone::new();
    lone.start();
    let (code, text) = lone.lifeboat(&["carrier", "--stop"]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("`systemctl stop lifeboat` first"), "{text}");
    terminate(&[lone.daemon_pid()]);
    lone.until_the_daemon_ends();
    assert_eq!(lone.carriers(), 1);
    let (code, text) = lone.lifeboat(&["carrier", "--stop"]);
    assert_eq!((code, lone.carriers()), (Some(0), 0), "{text}");
    let (code, text) = lone.lifeboat(&["carrier", "--stop"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("No carrier runs"), "{text}");
    lone.start();
}

#[test]
fn a_carrier_with_another_configuration_is_named_and_replaced() {
    let mut lone = Lone::new();
    lone.start();
    let former = lone.carrier_pid();
    terminate(&[lone.daemon_pid()]);
    lone.until_the_daemon_ends();
    let address = free_port().expect("a port is free");
    let file = lone.path("lifeboat.toml");
    let text = fs::read_to_string(&file).expect("it was made");
    let is_listen = |line: &&str| line.trim_start_matches(['#', ' ']).starts_with("listen = ");
    let old = text.lines().find(is_listen).expect("it listens").to_owned();
    fs::write(&file, text.replace(&old, &format!("listen = \"{address}\""))).expect("it is ours");
    lone.start();
    until("the former carrier has ended", || is_gone(former));
    until("another listens there", || std::net::TcpStream::connect(address).is_ok());
    assert_eq!(lone.carriers(), 1);
    let (_, text) = lone.lifeboat(&["events"]);
    assert!(text.contains("replaced once idle: listen is"), "{text}");
    assert!(!text.contains("died"), "{text}");
}

#[test]
fn a_daemon_whose_log_nobody_reads_goes_on() {
    let mut lone = Lone::new();
    let (_unread, mut log) = std::io::pipe().expect("a pipe");
    // As many as a pipe holds: it takes no further one.
    log.write_all(&[b'.'; 65_536]).expect("there is room");
    lone.start_with(log.into());
    let (code, text) = lone.lifeboat(&["status"]);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn a_log_for_programs_is_one_object_a_line() {
    let mut lone = Lone::new();
    lone.start();
    terminate(&[lone.daemon_pid()]);
    lone.until_the_daemon_ends();
    let log = fs::read_to_string(lone.path("log")).expect("it was written");
    assert!(!log.is_empty());
    for line in log.lines() {
        let entry: Value = serde_json::from_str(line).expect(line);
        assert!(entry["message"].is_string() && entry["level"].is_string(), "{line}");
    }
}

#[test]
fn systemd_is_told_of_its_beginning_and_its_end() {
    let mut lone = Lone::new();
    let systemd = UnixDatagram::bind(lone.path("notify")).expect("a socket");
    systemd.set_read_timeout(Some(Duration::from_secs(20))).expect("it can have a limit");
    let told = || {
        let mut words = [0; 100];
        let length = systemd.recv(&mut words).expect("it tells something");
        String::from_utf8_lossy(&words[..length]).trim().to_owned()
    };
    lone.start();
    assert_eq!(told(), "READY=1");
    terminate(&[lone.daemon_pid()]);
    assert_eq!(told(), "STOPPING=1");
    lone.until_the_daemon_ends();
}

#[test]
fn validate_warns_of_fence_entries_that_cannot_work() {
    let lone = Lone::new();
    let sound = fs::read_to_string(lone.path("lifeboat.toml")).expect("a configuration");
    let missing = lone.path("missing");
    let fence = format!("[[fence]]\nhost = 'nobody'\nagent = '/bin/sh'\noptions = {missing:?}");
    fs::write(lone.path("lifeboat.toml"), format!("{sound}\n{fence}\n")).expect("written");
    let (code, text) = lone.lifeboat(&["validate"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("no such host") && text.contains("missing does not exist"), "{text}");
    assert!(!text.contains("/bin/sh"), "{text}");
}

#[test]
fn a_typo_in_the_file_neither_hides_nor_ends_a_running_daemon() {
    let mut lone = Lone::new();
    assert_eq!(lone.lifeboat(&["validate"]).0, Some(0));
    lone.start();
    let pid = i32::try_from(lone.daemon_pid()).ok().and_then(Pid::from_raw).expect("a process");
    let hang_up = |logged: &str| {
        kill_process(pid, Signal::HUP).expect("it runs");
        until(logged, || fs::read_to_string(lone.path("log")).expect("a log").contains(logged));
    };
    hang_up("reloaded");
    let sound = fs::read_to_string(lone.path("lifeboat.toml")).expect("a configuration");
    for (typo, what) in [("colour = 1", "unknown key"), ("[[node", "not valid TOML")] {
        fs::write(lone.path("lifeboat.toml"), format!("{sound}\n{typo}\n")).expect("written");
        hang_up(what);
        let (code, text) = lone.lifeboat(&["status"]);
        assert!(code == Some(0) && text.contains("warning") && text.contains(what), "{text}");
        let (code, text) = lone.lifeboat(&["validate"]);
        assert!(code == Some(2) && text.contains(what), "{text}");
    }
    fs::write(lone.path("lifeboat.toml"), sound).expect("written");
}

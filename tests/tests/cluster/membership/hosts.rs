//! Hosts that are set up with the command line alone.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};

use lifeboat::{config::Config, demo::cluster::free_port, lifeline::Lifeline};
use lifeboat_tests::{Ended, program, run_program};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Each host has a directory, named as in the calls. Dropping this ends all processes.
pub(super) struct Hosts {
    lifeline: Lifeline,
    daemons: BTreeMap<String, Child>,
    hypervisors: Vec<Child>,
    directory: TempDir,
}

impl Hosts {
    pub(super) fn new() -> Self {
        Self {
            lifeline: Lifeline::new().unwrap(),
            daemons: BTreeMap::new(),
            hypervisors: Vec::new(),
            directory: tempfile::tempdir_in("/tmp").unwrap(),
        }
    }

    pub(super) fn path(&self, host: &str, file: &str) -> PathBuf {
        self.directory.path().join(host).join(file)
    }

    /// Runs a command line with the host's configuration.
    pub(super) fn run(&self, host: &str, line: &str) -> Ended {
        let line = format!("{line} --config {}", self.path(host, "lifeboat.toml").display());
        run_program(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
    }

    fn set_up(&self, host: &str, line: &str) -> Ended {
        let dir = self.path(host, "");
        let places = format!("--run-dir {0} --state-dir {0}", dir.display());
        self.run(host, &format!("{line} --hypervisor embedded {places}"))
    }

    /// Returns the host's `[[node]]` entry. The site is the first letter of the name.
    pub(super) fn init(&self, host: &str) -> String {
        self.init_at(host, &free_port().unwrap().to_string())
    }

    pub(super) fn init_at(&self, host: &str, address: &str) -> String {
        let site = &host[..1];
        let made =
            self.set_up(host, &format!("init {host} --site {site} --address {address} --json"));
        json_of(&made)["node_entry"].as_str().unwrap().to_owned()
    }

    pub(super) fn invite(&self, host: &str, options: &str) -> String {
        token_of(&self.run(host, &format!("invite {options}")))
    }

    pub(super) fn join_with(&self, host: &str, token: &str, options: &str) -> Ended {
        self.set_up(host, &format!("join {token} {options}"))
    }

    pub(super) fn join_as(&self, host: &str, token: &str, name: &str, site: &str) -> Ended {
        let listen = free_port().unwrap();
        self.join_with(host, token, &format!("--name {name} --site {site} --listen {listen}"))
    }

    /// Joins and starts a host.
    pub(super) fn add(&mut self, host: &str, token: &str) {
        says(&self.join_as(host, token, host, &host[..1]), 0, "has joined");
        self.start(host);
    }

    pub(super) fn edit(&self, host: &str, before: &str, after: &str) {
        let file = self.path(host, "lifeboat.toml");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(before), "{text}");
        fs::write(file, text.replacen(before, after, 1)).unwrap();
    }

    pub(super) fn append(&self, host: &str, tables: &str) {
        let file = self.path(host, "lifeboat.toml");
        fs::write(&file, format!("{}\n{tables}\n", fs::read_to_string(&file).unwrap())).unwrap();
    }

    fn spawn(&self, host: &str, words: &[&str], file: &Path) -> Child {
        let log = File::options().create(true).append(true).open(self.path(host, "log"));
        let mut command = Command::new(program());
        command.args(words).arg(file).envs([Lifeline::variable()]);
        command.stdin(self.lifeline.stdin().unwrap()).stderr(log.unwrap()).spawn().unwrap()
    }

    /// Gives a host an embedded hypervisor with these VMs.
    pub(super) fn hypervisor(&mut self, host: &str, vms: &Value) {
        let [file, list, control] =
            ["hypervisor.json", "vms.json", "hypervisor.sock"].map(|name| self.path(host, name));
        let config =
            json!({"control": control, "vms": list, "memory": 1u64 << 32, "processors": 4});
        fs::write(list, vms.to_string()).unwrap();
        fs::write(&file, config.to_string()).unwrap();
        self.hypervisors.push(self.spawn(host, &["embedded-hypervisor"], &file));
    }

    /// Starts a daemon that keeps permits, which `init` and `join` do not configure for an embedded hypervisor.
    pub(super) fn start(&mut self, host: &str) {
        let config = Config::load(&self.path(host, "lifeboat.toml")).unwrap();
        if !config.is_recoverable().unwrap() {
            self.edit(host, "kind = \"embedded\"", "kind = \"embedded\"\nrecoverable = true");
        }
        let daemon = self.spawn(host, &["node", "--config"], &self.path(host, "lifeboat.toml"));
        self.daemons.insert(host.to_owned(), daemon);
        self.shows(host, "status --json", "\"carrier_up\": true");
    }

    pub(super) fn kill(&mut self, host: &str) {
        let mut daemon = self.daemons.remove(host).unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
    }

    pub(super) fn hang_up(&self, host: &str) {
        kill_process(Pid::from_child(&self.daemons[host]), Signal::HUP).unwrap();
    }

    /// Waits until a command prints `text`.
    #[track_caller]
    pub(super) fn shows(&self, host: &str, line: &str, text: &str) {
        eventually(|| self.run(host, line).text, |found| found.contains(text));
    }

    #[track_caller]
    pub(super) fn logs(&self, host: &str, text: &str) {
        let log = || fs::read_to_string(self.path(host, "log")).unwrap();
        eventually(log, |found| found.contains(text));
    }

    /// Waits until a daemon lists exactly these hosts, and hears all of them.
    #[track_caller]
    pub(super) fn hears(&self, host: &str, all: &[&str]) {
        let hosts = || {
            let status = json_of(&self.run(host, "status --json"));
            let hosts = status["hosts"].as_array().unwrap().iter();
            hosts.map(|one| format!("{} {}", one["name"], one["state"])).collect::<Vec<_>>()
        };
        let expect: Vec<String> = all.iter().map(|name| format!("\"{name}\" \"alive\"")).collect();
        eventually(hosts, |found| *found == expect);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for child in self.daemons.values_mut().chain(&mut self.hypervisors) {
            // It may have ended by itself.
            let _ = (child.kill(), child.wait());
        }
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("all logs are kept in {}", self.directory.path().display());
        }
    }
}

#[track_caller]
fn eventually<T: std::fmt::Debug>(look: impl Fn() -> T, is_right: impl Fn(&T) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let found = look();
        if is_right(&found) {
            return;
        }
        assert!(Instant::now() < deadline, "still {found:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[track_caller]
pub(super) fn says(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == Some(code) && ended.text.contains(text), "{ended:?}");
}

#[track_caller]
pub(super) fn token_of(invite: &Ended) -> String {
    says(invite, 0, "lb1-");
    invite.text.lines().next().unwrap().to_owned()
}

/// The JSON value at the start of the output.
#[track_caller]
pub(super) fn json_of(ended: &Ended) -> Value {
    let value = serde_json::Deserializer::from_str(&ended.text).into_iter().next();
    value.and_then(Result::ok).unwrap_or_else(|| panic!("{ended:?}"))
}

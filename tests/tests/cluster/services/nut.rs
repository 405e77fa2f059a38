//! A real `upsd` with the `dummy-ups` driver, on loopback and in a directory of its own.

use std::{
    fs::{self, File},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command},
};

use anyhow::ensure;
use lifeboat::demo::cluster::free_port;
use lifeboat_tests::until;
use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

use super::{WITHIN, installed};

/// Dropping it ends its processes.
pub(super) struct Nut {
    upsd: PathBuf,
    driver: PathBuf,
    directory: TempDir,
    address: SocketAddr,
    /// The driver, then the server.
    processes: Vec<Child>,
}

impl Nut {
    /// Not started yet. `None` skips the test.
    pub(super) fn new() -> Option<Self> {
        Some(Self {
            upsd: installed("upsd")?,
            driver: installed("dummy-ups")?,
            directory: tempfile::tempdir_in("/tmp").unwrap(),
            address: free_port().unwrap(),
            processes: Vec::new(),
        })
    }

    /// A `[power]` section with the rule to evacuate to site b.
    pub(super) fn rule(&self, after: &str) -> String {
        let address = self.address;
        format!("[power]\nups = 'rack@{address}'\nevacuate_after = '{after}'\nevacuate_to = 'b'\n")
    }

    /// Starts on mains.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        let directory = self.directory.path().to_owned();
        let ups = "pollinterval = 1\n[rack]\ndriver = dummy-ups\nport = rack.seq\n";
        let server = format!("LISTEN {} {}\nMAXAGE 3\n", self.address.ip(), self.address.port());
        for (name, text) in [("ups.conf", ups), ("upsd.conf", &server), ("upsd.users", "")] {
            fs::write(directory.join(name), text)?;
        }
        self.set("OL", 900)?;
        self.processes.push(spawn(&self.driver, &["-a", "rack"], &directory)?);
        let socket = directory.join("dummy-ups-rack");
        until("the driver listens", WITHIN, async || Ok(socket.exists().then_some(()))).await?;
        self.processes.push(spawn(&self.upsd, &[], &directory)?);
        until("upsd listens", WITHIN, async || {
            let ended = self.processes[1].try_wait()?;
            ensure!(ended.is_none(), "upsd has exited; its log follows");
            Ok(TcpStream::connect(self.address).ok().map(drop))
        })
        .await
    }

    pub(super) fn set(&self, status: &str, runtime_s: u32) -> anyhow::Result<()> {
        let new = self.directory.path().join("new");
        let text =
            format!("battery.charge: 80\nbattery.runtime: {runtime_s}\nups.status: {status}\n");
        fs::write(&new, text)?;
        Ok(fs::rename(new, self.directory.path().join("rack.seq"))?)
    }

    /// Stops the driver with SIGSTOP, so that `upsd`'s data goes stale.
    pub(super) fn hang_driver(&self) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.processes[0]), Signal::STOP)?)
    }
}

fn spawn(program: &Path, arguments: &[&str], directory: &Path) -> anyhow::Result<Child> {
    let log = File::options().create(true).append(true).open(directory.join("log"))?;
    let mut command = Command::new(program);
    if getuid().is_root() {
        // Otherwise it becomes the user `nut`, who cannot enter the directory.
        command.args(["-u", "root"]);
    }
    let paths = ["NUT_CONFPATH", "NUT_STATEPATH", "NUT_ALTPIDPATH"].map(|name| (name, directory));
    Ok(command
        .arg("-F")
        .args(arguments)
        .envs(paths)
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?)
}

impl Drop for Nut {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        // Shown only if the test fails.
        println!("{}", fs::read_to_string(self.directory.path().join("log")).unwrap_or_default());
    }
}

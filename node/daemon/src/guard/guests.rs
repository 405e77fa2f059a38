//! Finds and stops guests. With libvirt it uses only QEMU's process IDs, since libvirt itself may hang.

use std::{
    collections::BTreeMap,
    fs, io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use lifeboat_hypervisor::{
    Hypervisor, RunState, embedded::EmbeddedHypervisor, restart::PowerOrder,
};
use lifeboat_protocol::VmId;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};
use tokio::time::timeout;

use crate::{
    config::{Config, HypervisorKind},
    drivers::hypervisor::convert,
    gate::HOOK,
};

/// Where `qemu:///system` keeps `NAME.pid` for each guest.
const PID_FILES: &str = "/run/libvirt/qemu";
const EMBEDDED_WITHIN: Duration = Duration::from_millis(300);

pub(super) enum Guests {
    Libvirt { is_system: bool, processes: Processes },
    Embedded(Arc<EmbeddedHypervisor>, BTreeMap<VmId, String>),
}

impl Guests {
    pub(super) fn new(config: &Config) -> Self {
        match &config.hypervisor.kind {
            HypervisorKind::Embedded { socket } => {
                Self::Embedded(EmbeddedHypervisor::connect(socket.clone()), BTreeMap::new())
            }
            HypervisorKind::Libvirt { uri } => Self::Libvirt {
                is_system: ["qemu:///system", "qemu+unix:///system"].contains(&uri.as_str()),
                processes: Processes::new(PID_FILES.into()),
            },
        }
    }

    /// Why a guest could run unseen.
    pub(super) fn obstacle(&self) -> Option<String> {
        let Self::Libvirt { is_system, processes } = self else { return None };
        if let Some(error) = &processes.failure {
            let directory = processes.pid_files.display();
            return Some(format!("the guests in {directory} cannot be watched ({error})"));
        }
        let has_hook = fs::metadata(HOOK).is_ok_and(|it| it.is_file() && it.mode() & 0o100 != 0);
        let lacks_hook =
            (!has_hook).then(|| format!("the libvirt hook {HOOK} is missing; install it"));
        (!is_system).then(|| "leases need the libvirt URI qemu:///system".into()).or(lacks_hook)
    }

    pub(super) async fn look(&mut self) {
        match self {
            Self::Libvirt { processes, .. } => processes.look(),
            Self::Embedded(hypervisor, running) => {
                if let Ok(Ok(vms)) = timeout(EMBEDDED_WITHIN, hypervisor.vms()).await {
                    let active = vms.into_iter().filter(|it| it.state != RunState::ShutOff);
                    *running = active.map(|it| (convert::vm_id(it.id), it.name)).collect();
                }
            }
        }
    }

    /// As of the last look, each with its name.
    pub(super) fn running(&self) -> Box<dyn Iterator<Item = (VmId, &str)> + '_> {
        match self {
            Self::Libvirt { processes, .. } => {
                Box::new(processes.all.values().map(|it| (it.vm, &*it.name)))
            }
            Self::Embedded(_, running) => Box::new(running.iter().map(|(vm, name)| (*vm, &**name))),
        }
    }

    /// Repeat it until the guest is gone. QEMU gets `grace` to flush its disks.
    pub(super) async fn stop(&mut self, vm: VmId, grace: Duration) {
        match self {
            Self::Libvirt { processes, .. } => processes.stop(vm, grace),
            Self::Embedded(hypervisor, _) => {
                if let Some(it) = hypervisor.restarts() {
                    let stopped = it.power(convert::hypervisor_id(vm), PowerOrder::PowerOff);
                    let _ = timeout(EMBEDDED_WITHIN, stopped).await;
                }
            }
        }
    }
}

pub(super) struct Processes {
    pid_files: PathBuf,
    /// A process stays until it has exited, whatever becomes of its file.
    all: BTreeMap<i32, Process>,
    /// Why the last look may have missed a guest.
    failure: Option<io::Error>,
}

struct Process {
    vm: VmId,
    name: String,
    handle: OwnedFd,
    signalled_at: Option<Instant>,
}

impl Processes {
    fn new(pid_files: PathBuf) -> Self {
        Self { pid_files, all: BTreeMap::new(), failure: None }
    }

    fn look(&mut self) {
        self.all.retain(|_, it| !it.has_exited());
        self.failure = None;
        let entries = self.note(fs::read_dir(&self.pid_files));
        for entry in entries.into_iter().flatten() {
            let Some(path) = self.note(entry).map(|it| it.path()) else { continue };
            let name = path.file_name().and_then(|it| it.to_str()?.strip_suffix(".pid"));
            if let Some(name) = name.filter(|name| self.all.values().all(|it| it.name != *name)) {
                let process = self.note(Process::open(name, &path));
                self.all.extend(process.flatten());
            }
        }
    }

    /// A file or a process that is gone is no failure. `pidfd_open` refuses an ID that now belongs to a thread.
    fn note<T>(&mut self, result: io::Result<T>) -> Option<T> {
        let is_gone = |error: &io::Error| {
            matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EINVAL))
        };
        match result {
            Ok(value) => return Some(value),
            Err(error) if is_gone(&error) => {}
            Err(error) => self.failure = Some(error),
        }
        None
    }

    fn stop(&mut self, vm: VmId, grace: Duration) {
        for process in self.all.values_mut().filter(|it| it.vm == vm) {
            let signal = match process.signalled_at {
                None => Signal::TERM,
                Some(at) if at.elapsed() >= grace => Signal::KILL,
                Some(_) => continue,
            };
            process.signalled_at.get_or_insert_with(Instant::now);
            // If the process stays, the watchdog deals with it.
            let _ = pidfd_send_signal(&process.handle, signal);
        }
    }
}

impl Process {
    /// `None` until the process is a QEMU.
    fn open(name: &str, pid_file: &Path) -> io::Result<Option<(i32, Self)>> {
        let pid = fs::read_to_string(pid_file)?.trim().parse().ok().filter(|it| *it > 0);
        let Some((pid, id)) = pid.zip(pid.and_then(Pid::from_raw)) else { return Ok(None) };
        let handle = pidfd_open(id, PidfdFlags::empty())?;
        let command = fs::read(format!("/proc/{pid}/cmdline"))?;
        let uuid = command.split(|it| *it == 0).skip_while(|it| *it != b"-uuid").nth(1);
        let vm = uuid.and_then(|it| str::from_utf8(it).ok()?.parse().ok()).map(convert::vm_id);
        Ok(vm.map(|vm| (pid, Self { vm, name: name.to_owned(), handle, signalled_at: None })))
    }

    fn has_exited(&self) -> bool {
        poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
    }
}

#[cfg(test)]
mod failure_tests;

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn a_guest_that_ignores_the_first_signal_is_killed_and_no_other_process_is() {
        let directory = tempfile::tempdir().unwrap();
        let spawn = |name: &str, arguments: &[&str]| {
            let mut command = Command::new("sh");
            command.args(["-c", "trap '' TERM; echo; read -r _", "qemu"]).args(arguments);
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
            fs::write(directory.path().join(format!("{name}.pid")), child.id().to_string())
                .unwrap();
            child
        };
        let mut guest = spawn("db", &["-uuid", &VmId([7; 16]).to_string()]);
        let others = [spawn("web", &["-uuid", &VmId([8; 16]).to_string()]), spawn("driver", &[])];
        let mut processes = Processes::new(directory.path().into());
        let mut names_after = |grace: Option<Duration>| {
            grace.inspect(|it| processes.stop(VmId([7; 16]), *it));
            processes.look();
            let mut names = Vec::from_iter(processes.all.values().map(|it| it.name.clone()));
            names.sort();
            names
        };
        assert_eq!(names_after(None), ["db", "web"]);
        fs::remove_file(directory.path().join("db.pid")).unwrap();
        assert_eq!(names_after(Some(Duration::MAX)), ["db", "web"]);
        names_after(Some(Duration::ZERO));
        guest.wait().unwrap();
        assert_eq!(names_after(None), ["web"]);
        for mut other in others {
            assert_eq!(other.try_wait().unwrap(), None);
            other.kill().unwrap();
            other.wait().unwrap();
        }
    }
}

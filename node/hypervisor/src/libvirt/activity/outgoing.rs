//! The state of this host's outgoing transfers, for the calls that ask about them while they run.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::net::UnixStream,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use super::interrupt::Interrupt;
use crate::{
    Progress, VmId,
    files::{channel::FileChannel, copy::Step},
    libvirt::{
        api::{raw::Job, snapshots::Snapshot},
        needs::{Manifest, rewrite::Rewrite},
        records::departure::Handover,
        support::lock,
    },
    preflight::Assessment,
};

#[derive(Default)]
pub(crate) struct Outgoing {
    transfers: Mutex<BTreeMap<VmId, Arc<Transfer>>>,
    /// VMs whose live migration succeeded, and that have not been started here since.
    migrated: Mutex<BTreeSet<VmId>>,
}

pub(crate) struct Transfer {
    pub(crate) shut_off: bool,
    interrupt: Arc<Interrupt>,
    state: Mutex<State>,
    /// Whether it cannot go on under another daemon.
    depends_on_daemon: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The two drivers check and copy files.
    #[default]
    Files,
    /// libvirt has been asked to migrate the guest, and shows no job yet.
    Starting,
    Migrating,
    /// The destination has all of a shut-off VM.
    Delivered,
}

#[derive(Default)]
struct State {
    stage: Stage,
    /// Whether file data flows, as opposed to waiting for the destination.
    copying: bool,
    sent_bytes: u64,
    /// What the destination has sent to show that its own work progresses.
    progress_bytes: Arc<AtomicU64>,
    file_bytes_left: u64,
    memory_bytes: u64,
    delivered: Option<Arc<Sent>>,
}

impl Outgoing {
    /// `None` if the VM has a transfer already.
    pub(crate) fn start(&self, vm: VmId, shut_off: bool) -> Option<Arc<Transfer>> {
        let mut transfers = lock(&self.transfers);
        if transfers.contains_key(&vm) {
            return None;
        }
        self.forget_completion(vm);
        let transfer = Transfer { shut_off, ..Transfer::for_round(&Arc::default()) };
        Some(Arc::clone(transfers.entry(vm).or_insert(Arc::new(transfer))))
    }

    /// Whether this process saw the destination get all of the VM.
    pub(crate) fn has_completed(&self, vm: VmId) -> bool {
        self.get(vm).is_some_and(|it| it.stage() == Stage::Delivered && it.check().is_ok())
            || lock(&self.migrated).contains(&vm)
    }

    pub(crate) fn forget_completion(&self, vm: VmId) {
        lock(&self.migrated).remove(&vm);
    }

    pub(crate) fn get(&self, vm: VmId) -> Option<Arc<Transfer>> {
        lock(&self.transfers).get(&vm).cloned()
    }

    /// The daemon stops. Gives the VMs that are being sent.
    pub(crate) fn leave_unattended(&self) -> BTreeSet<VmId> {
        let all = lock(&self.transfers).clone();
        for transfer in all.values() {
            if transfer.depends_on_daemon.load(Relaxed) {
                transfer.cancel("the daemon has stopped");
            }
        }
        all.into_keys().collect()
    }

    /// The transfer, while libvirt has no job for it.
    pub(crate) fn before_job(&self, vm: VmId) -> Option<Arc<Transfer>> {
        self.get(vm).filter(|transfer| matches!(transfer.stage(), Stage::Files | Stage::Starting))
    }

    pub(crate) fn end(&self, vm: VmId, succeeded: bool) {
        lock(&self.transfers).remove(&vm);
        if succeeded {
            lock(&self.migrated).insert(vm);
        }
    }

    /// Somebody started, stopped, paused or resumed the VM, so what was copied may be outdated.
    pub(crate) fn state_changed(&self, vm: VmId) {
        let Some(transfer) = self.get(vm) else { return };
        if transfer.shut_off || transfer.stage() == Stage::Files {
            transfer
                .cancel("the VM was started, stopped or paused while its files were being copied");
        }
        if transfer.stage() == Stage::Delivered {
            self.end(vm, false);
        }
    }
}

impl Transfer {
    /// For a replication round, which libvirt does not follow up.
    pub(crate) fn for_round(interrupt: &Arc<Interrupt>) -> Self {
        let (interrupt, state) = (Arc::clone(interrupt), Mutex::default());
        Self { shut_off: false, interrupt, state, depends_on_daemon: false.into() }
    }

    pub(crate) fn depend_on_daemon(&self) {
        self.depends_on_daemon.store(true, Relaxed);
    }

    pub(crate) fn interrupt(&self) -> &Arc<Interrupt> {
        &self.interrupt
    }

    pub(crate) fn stage(&self) -> Stage {
        lock(&self.state).stage
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        lock(&self.state).stage = stage;
    }

    pub(crate) fn set_delivered(&self, sent: Sent) {
        let mut state = lock(&self.state);
        (state.stage, state.delivered) = (Stage::Delivered, Some(Arc::new(sent)));
    }

    pub(crate) fn delivered(&self) -> Option<Arc<Sent>> {
        lock(&self.state).delivered.clone()
    }

    pub(crate) fn cancel(&self, reason: &str) {
        self.interrupt.trigger(reason);
    }

    /// Fails with the reason if it was cancelled.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.interrupt.check()
    }

    pub(crate) fn connect(&self, socket: &Path) -> io::Result<FileChannel> {
        let stream = UnixStream::connect(socket)?;
        self.interrupt.watch(&stream)?;
        Ok(FileChannel::new(stream)
            .counting_progress(Arc::clone(&lock(&self.state).progress_bytes)))
    }

    pub(crate) fn disconnect(&self) {
        self.interrupt.close_sockets();
    }

    pub(crate) fn expect(&self, file_bytes: u64, memory_bytes: u64) {
        let mut state = lock(&self.state);
        (state.file_bytes_left, state.memory_bytes) = (file_bytes, memory_bytes);
    }

    /// At least so many bytes of files are still to go through.
    pub(crate) fn expect_files(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.file_bytes_left = state.file_bytes_left.max(bytes);
    }

    pub(crate) fn advance(&self, step: Step) {
        let mut state = lock(&self.state);
        let (sent, done) = match step {
            Step::Sent(bytes) => (bytes, bytes),
            Step::Skipped(bytes) => (0, bytes),
            // One byte, so that a long comparison is not taken for a stall.
            Step::Compared => (0, 1),
        };
        state.copying = true;
        state.sent_bytes += sent;
        state.file_bytes_left = state.file_bytes_left.saturating_sub(done);
    }

    pub(crate) fn wait_for_destination(&self) {
        lock(&self.state).copying = false;
    }

    /// The progress of the whole migration, given that of libvirt's job.
    pub(crate) fn progress(&self, job: &Job, of_job: Progress) -> Progress {
        let state = lock(&self.state);
        let files = if state.stage == Stage::Files { state.file_bytes_left } else { 0 };
        let memory = if job.memory_total == 0 { state.memory_bytes } else { job.memory_remaining };
        let exchanged = state.sent_bytes + state.progress_bytes.load(Relaxed);
        let (sent, remaining) = (exchanged + of_job.sent, files + memory);
        let whole = Progress { sent, remaining, total: exchanged + files + of_job.total, ..of_job };
        match of_job.sent {
            0 => Progress { remaining: remaining.max(1), pass: state.copying.into(), ..whole },
            _ => whole,
        }
    }
}

/// The VM as it was sent.
pub(crate) struct Sent {
    pub(crate) manifest: Manifest,
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) assessment: Assessment,
    pub(crate) rewrite: Rewrite,
    pub(crate) handover: Option<Handover>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_attempt_counts_as_complete() {
        let (outgoing, vm) = (Outgoing::default(), VmId([1; 16]));
        for succeeded in [true, false] {
            outgoing.start(vm, false).unwrap();
            assert!(!outgoing.has_completed(vm));
            outgoing.end(vm, succeeded);
            assert_eq!(outgoing.has_completed(vm), succeeded);
        }
        outgoing.start(vm, true).unwrap().set_stage(Stage::Delivered);
        assert!(outgoing.has_completed(vm));
        outgoing.state_changed(vm);
        assert!(!outgoing.has_completed(vm), "it was started after its delivery");
    }
}

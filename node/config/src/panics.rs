//! Ends the process when any of its tasks or threads panics.
//!
//! tokio and `std::thread` catch a panic, and the process would go on without that task. Instead it logs the panic and
//! exits without unwinding. To the next process that is the same as SIGKILL.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    cell::Cell,
    fs::File,
    panic::{self, PanicHookInfo, UnwindSafe},
    path::{Path, PathBuf},
    process,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::Duration,
};

use tracing::{error, warn};

use crate::logging;

/// That of any Rust program whose main thread panics.
pub const EXIT_STATUS: i32 = 101;
/// A log or a disk that hangs delays the exit by no more.
const EXITS_WITHIN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

#[derive(PartialEq)]
enum State {
    Running,
    /// A panic has been logged, and the exit waits for [`IS_NEEDED`].
    Failed,
    /// The command has returned its exit status.
    Ended,
}

/// Whoever exits holds this lock, so that no other thread can report success meanwhile.
static STATE: Mutex<State> = Mutex::new(State::Ended);
static MARK: OnceLock<CrashMark> = OnceLock::new();
static IS_NEEDED: OnceLock<fn() -> bool> = OnceLock::new();

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Drop it before the runtime. The end of a runtime can make the threads that still use it panic, which is no failure.
#[must_use = "a panic ends the process only while this lives"]
pub struct Guard(());

/// Only a program may call this, because the hook belongs to the whole process.
pub fn exit_on_panic() -> Guard {
    *state() = State::Running;
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if IS_CATCHING.get() {
            return print(info);
        }
        let mut state = state();
        if *state == State::Ended {
            return print(info);
        }
        match logging::takes_errors() {
            true => log(info),
            false => print(info),
        }
        if *state == State::Running && !exits_later() {
            exit();
        }
        *state = State::Failed;
    }));
    Guard(())
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut state = state();
        if *state == State::Failed {
            exit();
        }
        *state = State::Ended;
    }
}

/// After a panic, the other tasks go on for as long as `is_needed` holds. It must neither block nor panic.
pub fn delay_exit_while(is_needed: fn() -> bool) {
    IS_NEEDED.get_or_init(|| is_needed);
}

/// Runs code that may panic on bad data, and returns its panic instead of ending the process.
///
/// # Errors
/// The panic.
#[expect(clippy::disallowed_methods, reason = "the hook knows of this one")]
pub fn catch<T>(work: impl FnOnce() -> T + UnwindSafe) -> thread::Result<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(work);
    IS_CATCHING.set(was_catching);
    result
}

/// An empty file in `run_dir`, whose modification time is that of a process's last crash.
#[derive(Debug, Clone)]
pub struct CrashMark(PathBuf);

impl CrashMark {
    pub fn of_daemon(run_dir: &Path) -> Self {
        Self(run_dir.join("daemon.crashed"))
    }

    pub fn of_lease_guard(run_dir: &Path) -> Self {
        Self(run_dir.join("guard.crashed"))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn set(&self) {
        if let Err(error) = File::create(&self.0) {
            warn!(%error, "cannot write {}, so `status` will not show this crash", self.0.display());
        }
    }

    pub fn set_on_panic(self) {
        MARK.get_or_init(|| self);
    }
}

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn log(info: &PanicHookInfo<'_>) {
    let (thread, backtrace) = (thread::current(), Backtrace::capture());
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then_some(backtrace);
    error!(
        backtrace = backtrace.map(tracing::field::display),
        "thread '{}' panicked at {}: {}; this is a bug, and the process exits",
        thread.name().unwrap_or("unnamed"),
        info.location().map_or("an unknown place".into(), ToString::to_string),
        info.payload_as_str().unwrap_or("no message"),
    );
}

/// Returns false if nothing needs the process, or no thread can wait for that.
fn exits_later() -> bool {
    let Some(is_needed) = IS_NEEDED.get().filter(|is_needed| is_needed()) else { return false };
    warn!("the exit waits for the migrations that depend on this process");
    let wait = move || {
        while is_needed() {
            thread::sleep(POLL);
        }
        let _state = state();
        exit();
    };
    thread::Builder::new().name("exit".into()).spawn(wait).is_ok()
}

fn exit() -> ! {
    let limit = || {
        thread::sleep(EXITS_WITHIN);
        process::exit(EXIT_STATUS);
    };
    // Without this thread, only the limit is missing.
    let _ = thread::Builder::new().name("exit".into()).spawn(limit);
    MARK.get().into_iter().for_each(CrashMark::set);
    logging::flush();
    process::exit(EXIT_STATUS)
}

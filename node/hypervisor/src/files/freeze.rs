//! Stops a process that writes without gaps for as long as it takes to copy its files.
//!
//! Invariant: the process continues at the time limit, and also if this one dies.

use std::{io, os::fd::AsRawFd, sync::mpsc, thread, time::Duration};

use rustix::process::{Pid, Signal, kill_process};

/// From `asm-generic/fcntl.h`. The `libc` crate lacks it.
const F_SETSIG: libc::c_int = 10;

/// `work` goes on beyond `longest`, but the process then runs again.
pub(crate) fn during<T>(
    process: Pid,
    longest: Duration,
    work: impl FnOnce() -> T,
) -> io::Result<T> {
    // When either end is closed, the kernel signals the owner of the other.
    let pipe = io::pipe()?;
    let settings = [
        (libc::F_SETOWN, process.as_raw_pid()),
        (F_SETSIG, libc::SIGCONT),
        (libc::F_SETFL, libc::O_ASYNC),
    ];
    for end in [pipe.0.as_raw_fd(), pipe.1.as_raw_fd()] {
        for (command, value) in settings {
            // SAFETY: the descriptor is open, and each of these commands takes an integer.
            if unsafe { libc::fcntl(end, command, value) } < 0 {
                return Err(io::Error::last_os_error());
            }
        }
    }
    kill_process(process, Signal::STOP)?;
    thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        thread::Builder::new().name("thaw".into()).spawn_scoped(scope, move || {
            // Nothing is ever sent.
            let _ = ended.recv_timeout(longest);
            drop(pipe);
        })?;
        Ok(work())
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::{WaitOptions, waitpid};

    use super::*;

    #[test]
    fn the_process_continues_when_the_work_ends_or_is_late() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let next = |event| waitpid(Some(pid), event).unwrap().unwrap().1;
        assert!(during(pid, Duration::MAX, || next(WaitOptions::UNTRACED)).unwrap().stopped());
        assert!(next(WaitOptions::CONTINUED).continued());
        assert!(
            during(pid, Duration::from_secs(5), || next(WaitOptions::CONTINUED))
                .unwrap()
                .continued()
        );
        child.kill().and_then(|()| child.wait()).unwrap();
    }
}

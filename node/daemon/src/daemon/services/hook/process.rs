//! One run of the hook, in its own process group and without a shell.

use std::{future::pending, io, path::Path, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{ChildStderr, Command},
    time::timeout,
};

use crate::{config::services::Hook, lifeline::Lifeline, units::format_duration};

/// How much of the end of its standard error goes into a failure's message.
const TAIL_BYTES: usize = 300;
/// How long to wait for the rest of that. A child of the hook may keep the pipe open.
const LAST_OUTPUT: Duration = Duration::from_millis(200);

/// An error says why the run failed.
pub(in crate::daemon::services) async fn run(
    hook: &Hook,
    socket: &Path,
    input: &[u8],
) -> Result<(), String> {
    let mut child = Command::new(&hook.program)
        .args(&hook.arguments)
        .env("LIFEBOAT_SOCKET", socket)
        .env_remove("NOTIFY_SOCKET")
        .env_remove(Lifeline::variable().0)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("it cannot be started: {error}"))?;
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let mut stdin = child.stdin.take().expect("it is piped");
    let mut stderr = child.stderr.take().expect("it is piped");
    let mut tail = Vec::new();
    let feed = async move {
        // A hook need not read its input.
        let _ = stdin.write_all(input).await;
    };
    let pipes = async {
        tokio::join!(feed, read_tail(&mut stderr, &mut tail));
        pending().await
    };
    let ended = tokio::select! {
        ended = timeout(hook.timeout, child.wait()) => ended,
        never = pipes => never,
    };
    let why = match ended {
        Ok(Ok(status)) if status.success() => {
            // A child left in the background would get SIGPIPE if the pipe were closed.
            tokio::spawn(async move { tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await });
            return Ok(());
        }
        Ok(Ok(status)) => status.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            // The leader has not been reaped, so the group's id is still its own.
            let killed = group.map_or(Ok(()), |group| kill_process_group(group, Signal::KILL));
            let after = format_duration(hook.timeout);
            match killed.map_err(io::Error::from) {
                Ok(()) => format!("it was killed after {after}"),
                Err(error) => format!("it cannot be killed after {after}: {error}"),
            }
        }
    };
    let _ = timeout(LAST_OUTPUT, read_tail(&mut stderr, &mut tail)).await;
    match String::from_utf8_lossy(&tail).trim() {
        "" => Err(why),
        output => Err(format!("{why}, stderr {output:?}")),
    }
}

async fn read_tail(stderr: &mut ChildStderr, tail: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
        tail.extend(&buffer[..length]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, timeout_s: u64, input: &[u8]) -> Result<(), String> {
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        let timeout = Duration::from_secs(timeout_s);
        run(&Hook { program: "/bin/sh".into(), arguments, timeout }, Path::new("/s"), input).await
    }

    #[tokio::test]
    async fn a_failure_has_the_status_and_the_end_of_stderr() {
        assert_eq!(shell("test \"$(cat) $LIFEBOAT_SOCKET\" = 'in /s'", 60, b"in").await, Ok(()));
        assert_eq!(shell("true", 60, &vec![b'x'; 1 << 20]).await, Ok(()), "input may be ignored");
        let why = shell("seq 100000 >&2; exit 3", 60, b"").await.unwrap_err();
        assert!(why.starts_with("exit status: 3") && why.ends_with("100000\""), "{why}");
        assert!(why.len() < 2 * TAIL_BYTES, "{why}");
    }

    #[tokio::test]
    async fn a_timeout_kills_the_children_too() {
        let why = shell("sleep 100 & echo $! >&2; wait", 2, b"").await.unwrap_err();
        let child = why.strip_prefix("it was killed after 2s, stderr ").expect(&why);
        let stat = format!("/proc/{}/stat", child.trim_matches('"'));
        let gone = async {
            while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(20), gone).await.expect("the child is killed");
    }
}

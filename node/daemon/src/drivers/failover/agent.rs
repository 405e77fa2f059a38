//! Runs a fence agent, as `doc/FenceAgentAPI.md` of the fence-agents project describes it.
//!
//! The parameters go to its standard input, so that no password shows in the list of processes.

use std::{fs, io::Read, os::unix::fs::MetadataExt, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use crate::{config::failover::FenceAgent, lifeline::Lifeline};

/// Agents wait 20 s for a change of power by default.
const WITHIN: Duration = Duration::from_secs(35);
const LONGEST_BYTES: u64 = 64 << 10;
const SHOWN_CHARS: usize = 200;

/// Switches the host off. That is confirmed only by [`is_on`].
pub(super) async fn power_off(agent: &FenceAgent, host: &str) -> Result<(), String> {
    run(agent, host, "off", &[0]).await.map(drop)
}

/// A program that cannot run may also exit with 2, so "off" counts only after a successful [`power_off`].
pub(super) async fn is_on(agent: &FenceAgent, host: &str) -> Result<bool, String> {
    Ok(run(agent, host, "status", &[0, 2]).await? == 0)
}

/// The options file as pairs of name and value. No error quotes it.
fn options(agent: &FenceAgent) -> Result<Vec<(String, String)>, String> {
    let (path, mut text) = (agent.options.display(), String::new());
    let unreadable = |error| format!("cannot read {path}: {error}");
    let file = fs::File::open(&agent.options).map_err(unreadable)?;
    let about = file.metadata().map_err(unreadable)?;
    if about.mode() & 0o077 != 0 || about.uid() != rustix::process::geteuid().as_raw() {
        return Err(format!(
            "other users have access to {path}; give it to root, and run `chmod 600` on it"
        ));
    }
    file.take(LONGEST_BYTES).read_to_string(&mut text).map_err(unreadable)?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate();
    let pair = |(index, line): (usize, &str)| match line
        .split_once('=')
        .map(|(it, value)| (it.trim(), value))
    {
        Some(("action" | "option", _)) => {
            Err(format!("{path}:{}: leave the action to lifeboat", index + 1))
        }
        Some((name, value)) => Ok((name.to_owned(), value.trim().to_owned())),
        None => Err(format!("{path}:{}: write name=value", index + 1)),
    };
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(pair).collect()
}

async fn run(
    agent: &FenceAgent,
    host: &str,
    action: &str,
    expected: &[i32],
) -> Result<i32, String> {
    let options = options(agent)?;
    let input = String::from_iter(options.iter().map(|(name, value)| format!("{name}={value}\n")));
    let input = format!("nodename={host}\n{input}action={action}\n");
    let program = agent.program.display();
    let mut command = Command::new(&agent.program);
    command.env_remove("NOTIFY_SOCKET").env_remove(Lifeline::variable().0).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| format!("cannot start {program}: {error}"))?;
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let mut ended = std::pin::pin!(async {
        if let Some(mut stdin) = child.stdin.take() {
            // An agent that has not read its parameters fails by itself.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    });
    let Ok(output) = timeout(WITHIN, &mut ended).await else {
        // A late "off" must not hit a host that has returned.
        let _ = group.map(|it| kill_process_group(it, Signal::KILL));
        return Err(format!("`{program}` did not finish `{action}` within {} s", WITHIN.as_secs()));
    };
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    output.status.code().filter(|it| expected.contains(it)).ok_or_else(|| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let mut said =
            stderr.lines().rfind(|it| !it.trim().is_empty()).unwrap_or_default().to_owned();
        let is_secret =
            |name: &str| ["pass", "secret", "token", "key"].iter().any(|it| name.contains(it));
        for (_, value) in
            options.iter().filter(|(name, value)| is_secret(name) && !value.is_empty())
        {
            said = said.replace(value, "***");
        }
        let said = String::from_iter(said.chars().take(SHOWN_CHARS));
        format!("`{action}` of {program} failed with {}: {said}", output.status)
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// The shell reads its script from the same input, so each line of the options is a command.
    fn agent(directory: &tempfile::TempDir, options: &str, mode: u32) -> FenceAgent {
        let path = directory.path().join("options");
        fs::write(&path, options).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        FenceAgent { program: "/bin/sh".into(), options: path }
    }

    #[tokio::test]
    async fn only_the_documented_exit_codes_count() {
        let directory = tempfile::tempdir().unwrap();
        let exits = |code: u8| {
            let script =
                format!("x=; trap '[ $nodename$action = a2status ] && exit {code}; exit 1' EXIT");
            agent(&directory, &format!("\u{feff}# a comment\r\n\r\n{script}\r\n"), 0o600)
        };
        assert_eq!(is_on(&exits(0), "a2").await, Ok(true));
        assert_eq!(is_on(&exits(2), "a2").await, Ok(false));
        assert!(is_on(&exits(1), "a2").await.is_err());
        assert!(power_off(&agent(&directory, "x=; exit 2", 0o600), "a2").await.is_err());
    }

    #[tokio::test]
    async fn bad_options_are_refused_and_no_error_shows_a_password() {
        let directory = tempfile::tempdir().unwrap();
        for (options, mode, says) in [
            ("password=hunter2", 0o644, "chmod 600"),
            ("password=hunter2\naction = reboot", 0o600, ":2: leave the action"),
            ("hunter2", 0o600, ":1: write name=value"),
            ("password=hunter2\nx=; echo wrong $password >&2; exit 1", 0o600, "wrong ***"),
        ] {
            let why = is_on(&agent(&directory, options, mode), "a2").await.unwrap_err();
            assert!(why.contains(says) && !why.contains("hunter2"), "{why}");
        }
    }
}

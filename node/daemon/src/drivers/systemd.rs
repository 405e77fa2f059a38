//! Asks systemd whether it is shutting the host down, or to do so.

use std::time::Duration;

use tokio::{process::Command, time::timeout};

const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
const REBOOT_TARGETS: [&str; 3] = ["reboot.target", "kexec.target", "soft-reboot.target"];

async fn systemctl(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("systemctl");
    let output = command.args(arguments).env_remove("NOTIFY_SOCKET").kill_on_drop(true).output();
    String::from_utf8(timeout(ANSWERS_WITHIN, output).await.ok()?.ok()?.stdout).ok()
}

/// False if systemd does not answer.
pub async fn is_stopping() -> bool {
    systemctl(&["is-system-running"]).await.is_some_and(|it| it == "stopping\n")
}

/// The same for a daemon, which need not run under systemd.
pub(crate) async fn stops_this_host() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some() && is_stopping().await
}

/// Whether the shutdown that is under way ends in a reboot.
pub(crate) async fn reboots() -> bool {
    let jobs = systemctl(&["list-jobs", "--no-legend", "--full"]).await.unwrap_or_default();
    jobs.split_whitespace().any(|word| REBOOT_TARGETS.contains(&word))
}

/// Begins an orderly power-off. The error is for people.
pub(crate) async fn power_off() -> Result<(), String> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Err("systemd does not run its daemon".into());
    }
    let mut command = Command::new("systemctl");
    let output =
        command.args(["poweroff", "--no-ask-password"]).env_remove("NOTIFY_SOCKET").output();
    match timeout(ANSWERS_WITHIN * 5, output).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Ok(Err(error)) => Err(format!("systemctl does not start: {error}")),
        Err(_) => Err("systemd does not answer".into()),
    }
}

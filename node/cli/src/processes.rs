//! The processes that `lifeboat` itself starts: the daemon, its carrier, and the stand-ins of the
//! demo.

#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    process,
};

use anyhow::Context;
use lifeboat_carrier::{CarrierConfig, Patience};
use tokio::net::UnixStream;
use tracing::{Level, error};

use super::{failure::Failure, output::print};
use crate::{
    config::Config,
    daemon,
    drivers::carrier::{
        broker,
        process::{self as carrier_process, End},
    },
    lifeline,
    logging::{self, LogLevel, LogTarget},
    panics::{self, CrashMark},
};

/// Runs the daemon of this host. `json`: its log is for a program.
///
/// # Errors
/// Whatever keeps the daemon from starting.
pub(super) async fn node(config: &Path, json: bool) -> Result<(), Failure> {
    lifeline::hang_on();
    let config = match Config::load(config) {
        Err(error) if json => {
            let _log = logging::init(LogLevel::default(), LogTarget::Json)?;
            return Err(logged(error.into()));
        }
        loaded => loaded?,
    };
    let target = if json { LogTarget::Json } else { config.log.target };
    let _log = logging::init(config.log.level, target)?;
    CrashMark::of_daemon(&config.run_dir).set_on_panic();
    daemon::run(config).await.map_err(|error| match target {
        LogTarget::Json => logged(error.into()),
        LogTarget::Terminal | LogTarget::Journald => error.into(),
    })
}

/// A program reads the log: there the reason stands like everything else, unless errors are filtered out.
fn logged(failure: Failure) -> Failure {
    if !tracing::enabled!(Level::ERROR) {
        return failure;
    }
    error!(code = failure.code().name(), "{}", failure.message());
    Failure::Logged(Box::new(failure))
}

/// Runs the carrier of this host.
///
/// # Errors
/// If its port, key or socket cannot be had.
pub(super) async fn carrier(config: &Path) -> Result<(), Failure> {
    lifeline::hang_on();
    let config = Config::load(config)?;
    let _log = logging::init(config.log.level, config.log.target)?;
    panics::delay_exit_while(lifeboat_carrier::is_in_use);
    let pid_file = pid_file(&config);
    std::fs::write(&pid_file, format!("{}\n", process::id()))
        .with_context(|| format!("cannot write {}", pid_file.display()))?;
    let run = lifeboat_carrier::run_with(
        CarrierConfig {
            control_socket: config.carrier_socket(),
            key_file: config.key_file.clone(),
            listen: config.listen,
            upstream: None,
            patience: Patience::default(),
            settings: carrier_process::settings(&config),
        },
        broker::command(&config),
    );
    Ok(run.await?)
}

/// Runs the lease guard of this host.
pub(super) async fn lease_guard(config: &Path) -> Result<(), Failure> {
    lifeline::hang_on();
    let config = Config::load(config)?;
    let _log = logging::init(LogLevel::default(), LogTarget::Terminal)?;
    CrashMark::of_lease_guard(&config.run_dir).set_on_panic();
    Ok(tokio::task::spawn_blocking(move || crate::guard::run(config))
        .await
        .context("the lease guard failed")??)
}

pub(super) fn socket_broker(
    uri: &str,
    socket: &Path,
    moves: PathBuf,
    images: PathBuf,
) -> Result<(), Failure> {
    let _log = logging::init(LogLevel::Warn, LogTarget::Terminal)?;
    panics::delay_exit_while(lifeboat_carrier::is_in_use);
    Ok(broker::run(uri, socket, moves, images)?)
}

fn pid_file(config: &Config) -> PathBuf {
    config.run_dir.join("carrier.pid")
}

/// Stops the carrier of this host, which gives up its moves. That it does not run is as good.
///
/// # Errors
/// If the daemon runs, which would start another one, or the carrier does not end.
pub(super) async fn stop_carrier(config: &Path) -> Result<(), Failure> {
    let config = Config::load(config)?;
    if UnixStream::connect(config.control_socket()).await.is_ok() {
        return Err(Failure::other(
            "the daemon is running and would restart the carrier; run `systemctl stop \
             lifeboat` first",
        ));
    }
    let ends =
        carrier_process::would_end(&config.carrier_socket()).await.map_err(Failure::other)?;
    if !ends.is_empty() {
        return Err(Failure::other(format!(
            "stopping the carrier would crash these post-copy guests: {}; run `systemctl \
             start lifeboat` and wait until they have arrived",
            ends.join(", ")
        )));
    }
    match carrier_process::end(&config.carrier_socket()).await {
        Ok(End::NoneRuns) => print("No carrier runs on this host."),
        Ok(End::Ended) => {
            // Its number may belong to another process later.
            let _ = std::fs::remove_file(pid_file(&config));
            print("The carrier has stopped; interrupted migrations restart later.")
        }
        Err(reason) => Err(Failure::other(reason)),
    }
}

/// Runs the embedded hypervisor, as a file of JSON describes it.
///
/// # Errors
/// If the file cannot be read or the control socket cannot be had.
pub(super) async fn embedded_hypervisor(file: PathBuf) -> Result<(), Failure> {
    lifeline::hang_on();
    let _log = logging::init(LogLevel::Warn, LogTarget::Terminal)?;
    Ok(lifeboat_embedded::hypervisor::run(read(&file)?).await?)
}

/// Runs the WAN emulator, as a file of JSON describes it.
///
/// # Errors
/// If the file cannot be read or a port cannot be had.
pub(super) async fn wan_emulator(file: PathBuf) -> Result<(), Failure> {
    lifeline::hang_on();
    let _log = logging::init(LogLevel::Warn, LogTarget::Terminal)?;
    Ok(lifeboat_embedded::wan::run(read(&file)?).await?)
}

/// What a person wrote by hand: a mistake in it is wrong usage.
fn read<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", file.display())))?;
    serde_json::from_str(&text)
        .map_err(|error| Failure::Usage(format!("cannot parse {}: {error}", file.display())))
}

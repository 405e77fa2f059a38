//! Finding the daemon and asking it.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::timeout;

use super::args::ClientArgs;
use super::failure::Failure;
use super::output::remark;
use crate::api::Request;
use crate::api::checks::CheckRequest;
use crate::config::{Config, ConfigError, DEFAULT_PATH};
use crate::control::{ClientError, ControlClient, Reply};

/// Where a daemon listens whose configuration says nothing else.
const DEFAULT_SOCKET: &str = "/run/lifeboat/lifeboat.sock";
/// A daemon answers within milliseconds unless its host is in serious trouble.
const PATIENCE: Duration = Duration::from_secs(15);

/// A daemon to ask. Every question is a connection of its own, so that a restart in between does
/// not matter.
#[derive(Debug, Clone)]
pub(super) struct Daemon {
    socket: PathBuf,
}

impl Daemon {
    /// The daemon that was named; else that of the configuration; else the one at the usual place.
    pub(super) fn find(args: &ClientArgs, config: Option<&Path>) -> Result<Self, Failure> {
        if let Some(socket) = args.socket.clone() {
            return Ok(Self { socket });
        }
        let file = config.unwrap_or(Path::new(DEFAULT_PATH));
        let error = match Config::load(file) {
            Ok(config) => return Ok(Self { socket: config.control_socket() }),
            Err(error) => error,
        };
        // A daemon that started before the file was edited must stay reachable.
        let usual = config.is_none().then(|| PathBuf::from(DEFAULT_SOCKET));
        let socket = Config::salvage_control_socket(file).or(usual.clone());
        let running = socket.filter(|socket| UnixStream::connect(socket).is_ok());
        // A member of `control_group` may have no access to `state_dir`.
        let is_state = matches!(&error, ConfigError::Unreadable { path, .. } if path != file);
        if let Some(socket) = running.clone().filter(|_| is_state) {
            return Ok(Self { socket });
        }
        if let (ConfigError::Invalid { .. }, Some(socket)) = (&error, running) {
            remark(&format!(
                "warning: {}\nThe daemon runs with its earlier settings, and cannot restart until then.",
                Failure::from(error).message()
            ));
            return Ok(Self { socket });
        }
        usual.map(|socket| Self { socket }).ok_or(error.into())
    }

    /// A user who may not use the control socket may still have read-only access.
    async fn connect(&self) -> Result<ControlClient, ClientError> {
        match ControlClient::connect(&self.socket).await {
            Err(denied @ ClientError::Denied(_)) => {
                let socket = crate::control::read_only_socket(&self.socket);
                ControlClient::connect(&socket).await.map_err(|error| match error {
                    // A daemon that has crashed has left both of its sockets.
                    ClientError::NotRunning(_) if socket.exists() => error,
                    _ => denied,
                })
            }
            connected => connected,
        }
    }

    /// Asks, and waits for the one answer.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
    ) -> Result<T, Failure> {
        self.call(request, PATIENCE).await
    }

    /// The same for a request that waits for other hosts.
    pub(super) async fn check<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
    ) -> Result<T, Failure> {
        self.call(request, CheckRequest::WITHIN + PATIENCE).await
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        patience: Duration,
    ) -> Result<T, Failure> {
        let answer = async {
            self.connect().await?.call(&super::operator::attach(serde_json::json!(request))).await
        };
        let answer = timeout(patience, answer)
            .await
            .map_err(|_| Failure::NoAnswer { path: self.socket.clone(), waited: patience })??;
        read(answer)
    }

    /// Asks, and lets the parts of the answer come one by one.
    pub(super) async fn stream(&self, request: &Request) -> Result<Answers, Failure> {
        let mut client = self.connect().await?;
        client.request(request).await?;
        Ok(Answers { client })
    }
}

/// An addition to a command's output, which the command can do without. A daemon that refuses has nothing to add.
/// One that does not answer may have, so that gets a warning.
pub(super) fn optional<T: Default>(what: &str, answer: Result<T, Failure>) -> T {
    if let Some(why) = answer.as_ref().err().filter(|_| is_unanswered(&answer)) {
        super::output::remark(&format!("warning: cannot show {what}: {why}"));
    }
    answer.unwrap_or_default()
}

pub(super) fn is_unanswered<T>(answer: &Result<T, Failure>) -> bool {
    matches!(answer, Err(Failure::NoAnswer { .. } | Failure::Client(_)))
}

/// An answer of many parts.
pub(super) struct Answers {
    client: ControlClient,
}

impl Answers {
    /// The next part; `None` after the last one.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Failure> {
        match self.client.next().await? {
            Reply::More(value) => read(value).map(Some),
            Reply::Done(_) => Ok(None),
            Reply::Error(reason) => Err(ClientError::Refused(reason).into()),
            Reply::Wrong(reason) => Err(ClientError::Wrong(reason).into()),
        }
    }
}

fn read<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value).map_err(|error| ClientError::Garbled(error.to_string()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(socket: Option<&str>, config: Option<&Path>) -> Result<PathBuf, Failure> {
        let args = ClientArgs { socket: socket.map(PathBuf::from), json: false };
        Daemon::find(&args, config).map(|daemon| daemon.socket)
    }

    #[test]
    fn a_named_socket_comes_first() {
        let found = found(Some("/s"), Some(Path::new("/does/not/exist"))).unwrap();
        assert_eq!(found, Path::new("/s"));
    }

    #[test]
    fn a_named_configuration_must_be_there() {
        let missing = found(None, Some(Path::new("/does/not/exist")));
        assert!(matches!(missing, Err(Failure::Config(_))));
    }

    #[test]
    fn a_configuration_says_where() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = crate::config::InitOptions::new("a", "127.0.0.1:7420".parse().unwrap());
        options.run_dir = "/elsewhere".into();
        let made = crate::config::init(dir.path(), "a1", &options).unwrap();
        let found = found(None, Some(&made.config_file)).unwrap();
        assert_eq!(found, Path::new("/elsewhere/lifeboat.sock"));
    }
}

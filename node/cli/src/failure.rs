//! Why a command did not do what was asked, and the exit status that says so.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lifeboat_protocol::codes::Code;
use thiserror::Error;

use super::output::remark;
use crate::config::{ConfigError, InitError};
use crate::control::ClientError;
use crate::drivers::journal::JournalError;
use crate::identity::IdentityError;
use crate::logging::LoggingError;
use crate::render::problems::entry;
use crate::{api::compat, problem::Problem};

/// Why a command did not do what was asked. What it prints says what to do next.
#[derive(Debug, Error)]
pub(super) enum Failure {
    /// The command cannot mean what it says; nothing was done.
    #[error("{0}")]
    Usage(String),
    /// Something was not done, or not all of it.
    #[error("{0}")]
    NotDone(Problem),
    /// The host is still bound by its leases, and must keep Lifeboat.
    #[error("{0}")]
    Leased(Problem),
    /// The daemon said no.
    #[error("{0}")]
    Refused(Problem),
    /// The daemon said that the request itself is at fault.
    #[error("{0}")]
    Wrong(Problem),
    /// The daemon could not be asked.
    #[error(transparent)]
    Client(ClientError),
    /// The daemon is there and says nothing.
    #[error(
        "the daemon at {path} did not answer within {waited:?} and may still carry out the \
         request; see `journalctl -u lifeboat`, or use another host",
        path = path.display()
    )]
    NoAnswer {
        /// Its socket.
        path: PathBuf,
        /// For how long.
        waited: Duration,
    },
    /// A configuration that was named cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// There is no new configuration.
    #[error(transparent)]
    Init(#[from] InitError),
    /// The output cannot be written.
    #[error("cannot write the output: {0}")]
    Output(io::Error),
    /// The log cannot be written.
    #[error(transparent)]
    Logging(#[from] LoggingError),
    /// A process of the daemon's could not do its work.
    #[error("{0:#}")]
    Process(#[from] anyhow::Error),
    /// It stands in the log already.
    #[error("{0}")]
    Logged(Box<Failure>),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(why) => Self::Refused(compat::problem(&why)),
            ClientError::Wrong(why) => Self::Wrong(compat::problem(&why)),
            error => Self::Client(error),
        }
    }
}

impl Failure {
    /// [`Self::NotDone`] without a specific code.
    pub(super) fn other(text: impl Display) -> Self {
        Self::NotDone(Problem::other(text))
    }

    /// Says it, unless nobody listens any more, and chooses the exit status.
    pub(super) fn tell(&self, json: bool) -> ExitCode {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Self::Logged(_) => {}
            _ => {
                let text = self.message();
                remark(&format!("error: {text}"));
                if json {
                    remark(&serde_json::json!({ "error": entry(&text) }).to_string());
                }
            }
        }
        ExitCode::from(self.status())
    }

    /// What happened, without a code unless it has one of its own.
    pub(super) fn problem(&self) -> Problem {
        match self {
            Self::NotDone(it) | Self::Leased(it) | Self::Refused(it) | Self::Wrong(it) => {
                it.clone()
            }
            Self::Logged(failure) => failure.problem(),
            _ => Problem::other(self),
        }
    }

    /// The same with a code from the catalogue. Another code stays in the text.
    pub(super) fn message(&self) -> Problem {
        let (problem, name) = (self.problem(), self.code().name());
        if problem.code_name() == Some(name) { problem } else { Problem::named(name, problem) }
    }

    pub(super) fn code(&self) -> Code {
        match self {
            Self::NotDone(it) | Self::Leased(it) | Self::Refused(it) | Self::Wrong(it)
                if it.code != Code::CommandFailed =>
            {
                it.code
            }
            Self::Refused(it) if it.code_name() != Some(it.code.name()) => Code::RequestRefused,
            Self::Client(ClientError::NotRunning(_) | ClientError::Ended)
            | Self::NoAnswer { .. } => Code::DaemonDown,
            Self::Client(ClientError::Denied(_)) => Code::PermissionDenied,
            Self::Config(_) => Code::ConfigInvalid,
            Self::Process(error) if error.is::<ConfigError>() => Code::ConfigInvalid,
            Self::Process(error) if error.is::<IdentityError>() => Code::KeyInvalid,
            Self::Process(error) if error.is::<JournalError>() => Code::JournalFailed,
            Self::Logged(failure) => failure.code(),
            _ if self.status() == 2 => Code::Usage,
            _ => Code::CommandFailed,
        }
    }

    fn status(&self) -> u8 {
        match self {
            Self::Usage(_)
            | Self::Config(_)
            | Self::Wrong(_)
            | Self::Logging(LoggingError::BadFilter { .. })
            | Self::Init(InitError::BadName { .. } | InitError::Unsound(_)) => 2,
            Self::Leased(_) => 3,
            Self::Logged(failure) => failure.status(),
            _ => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_meant_is_wrong_usage() {
        let check =
            |failure: Failure, expect: u8| assert_eq!(failure.status(), expect, "{failure}");
        check(Failure::Usage("no such host".to_owned()), 2);
        check(ConfigError::Missing("/c".into()).into(), 2);
        check(ClientError::Wrong("no site x".to_owned()).into(), 2);
        check(LoggingError::BadFilter { value: "x".to_owned(), reason: "y".to_owned() }.into(), 2);
        check(Failure::other("not all have left"), 1);
        check(ClientError::Refused("a1 is heard".to_owned()).into(), 1);
        check(anyhow::anyhow!("the port is taken").into(), 1);
    }
}

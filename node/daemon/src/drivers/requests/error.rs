//! Why a request has no result.

use std::fmt::Display;

use lifeboat_hypervisor::HypervisorError;
use lifeboat_protocol::codes::Code;

use crate::{legible, problem::Problem};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// The host did nothing, or failed definitely.
    #[error("{0}")]
    Refused(Problem),
    /// The host does not know the request, or has no such service. It did nothing.
    #[error("{0}")]
    Unsupported(Problem),
    /// The host may have carried out the request, or may still do so.
    #[error("{0}")]
    OutcomeUnknown(Problem),
}

impl RequestError {
    pub(crate) fn refused(code: Code, text: impl Display) -> Self {
        Self::Refused(Problem::new(code, text))
    }

    /// A definite failure without a specific code.
    pub(crate) fn failed(text: impl Display) -> Self {
        Self::Refused(Problem::other(text))
    }

    /// An unknown outcome without a specific code.
    pub(crate) fn unknown(text: impl Display) -> Self {
        Self::OutcomeUnknown(Problem::other(text))
    }

    pub(crate) fn no_such_request(host: &str) -> Self {
        let text = format!("{host} runs an older lifeboat");
        Self::Unsupported(Problem::new(Code::VersionIncompatible, text))
    }

    /// `host` knows the request, but not this form of it.
    pub(crate) fn malformed(host: &str, why: impl Display) -> Self {
        let text = format!("{host} cannot read the request ({why}), and may run an older lifeboat");
        Self::refused(Code::VersionIncompatible, text)
    }

    pub(crate) fn problem(&self) -> &Problem {
        let (Self::Refused(it) | Self::Unsupported(it) | Self::OutcomeUnknown(it)) = self;
        it
    }

    /// Adds what an operator should do if the host is silent, or if it runs an older release.
    pub(crate) fn with_advice(self, silent: &str, older: &str) -> Self {
        match self.problem().code {
            Code::HostUnreachable => self.map_text(|text| format!("{text}; {silent}")),
            Code::VersionIncompatible => self.map_text(|text| format!("{text}; {older}")),
            _ => self,
        }
    }

    pub(crate) fn with_default_advice(self) -> Self {
        self.with_advice("check its daemon and the link", "upgrade it")
    }

    pub(super) fn legible(self) -> Self {
        self.map_text(legible::name)
    }

    pub(crate) fn map_text(mut self, change: impl FnOnce(&str) -> String) -> Self {
        let (Self::Refused(it) | Self::Unsupported(it) | Self::OutcomeUnknown(it)) = &mut self;
        it.text = change(&it.text);
        self
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        error.problem().clone()
    }
}

impl From<HypervisorError> for RequestError {
    fn from(error: HypervisorError) -> Self {
        match error {
            error if error.leaves_unknown() => Self::unknown(error),
            // Without the words that blame the hypervisor for the driver's own refusals.
            HypervisorError::Refused { reason, .. } => Self::failed(reason),
            error => Self::failed(error),
        }
    }
}

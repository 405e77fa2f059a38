//! Why a file cannot be read or written.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A failure that names its file or directory.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{}: {cause}", path.display())]
#[non_exhaustive]
pub struct Error {
    /// The file or directory.
    pub path: PathBuf,
    /// What is wrong with it.
    pub cause: Cause,
}

/// What is wrong with a file. Except after [`Cause::Write`], it is unchanged.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Cause {
    /// The system refused to read it.
    #[error("it cannot be read ({0})")]
    Read(Arc<io::Error>),
    /// The system refused to change it. It has its old or its new contents.
    #[error("it cannot be written ({0})")]
    Write(Arc<io::Error>),
    /// It does not decode.
    #[error("it is damaged ({0})")]
    Damaged(String),
    /// A later release wrote it.
    #[error("it has format {found}, which needs a newer release of lifeboat")]
    Newer {
        /// The file's version.
        found: u32,
        /// The highest version that this release reads.
        supported: u32,
    },
}

impl Error {
    /// The problem code under which unreadable records are reported.
    pub const CODE: &str = "record-unreadable";

    pub(crate) fn new(path: &Path, cause: Cause) -> Self {
        Self { path: path.to_owned(), cause }
    }

    /// The system's refusal to read or find `path`.
    pub fn reading(path: &Path, error: io::Error) -> Self {
        Self::new(path, Cause::Read(error.into()))
    }

    pub(crate) fn writing(path: &Path, error: io::Error) -> Self {
        Self::new(path, Cause::Write(error.into()))
    }

    /// What an operator can do. `loss` says what follows from giving the file up.
    pub fn remedy(&self, loss: &str) -> String {
        let repair = match self.cause {
            Cause::Read(_) | Cause::Write(_) => "check its type, permissions and disk",
            Cause::Damaged(_) => "repair the file",
            Cause::Newer { .. } => "install that release again",
        };
        format!("{repair}, or move it away ({loss})")
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error.cause {
            Cause::Read(cause) | Cause::Write(cause) => cause.kind(),
            Cause::Damaged(_) => io::ErrorKind::InvalidData,
            Cause::Newer { .. } => io::ErrorKind::Unsupported,
        };
        Self::new(kind, error)
    }
}

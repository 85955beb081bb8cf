//! Errors of builds, with messages for users.

use shoal_images::ImageError;
use std::{
    io,
    path::{Path, PathBuf},
};

/// Why there is no image.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The host lacks a program that builds need.
    #[error(
        "cannot build: {what} is not installed on this node, or not in the daemon's PATH: install \
         it (`apt install {package}` or `dnf install {package}`); the daemon needs no restart"
    )]
    Missing {
        /// The program.
        what: &'static str,
        /// The name of its package.
        package: &'static str,
    },
    /// The context, the Dockerfile or an option is not valid.
    #[error("{0}")]
    Invalid(String),
    /// A step has failed, or Buildah has.
    #[error("{0}")]
    Failed(String),
    /// The client has left out a file that is no longer in the cache.
    #[error("the build cache has lost a file of the context: send all files again")]
    NotKept,
    /// Too many builds wait.
    #[error("this node has {0} builds already: try again when some have ended")]
    TooMany(usize),
    /// No disk space is left, except the reserve for containers, logs and cluster state.
    #[error(
        "not enough space on the disk for the build: free some with `docker builder prune` or \
         `docker image prune`, or leave files out of the context with .dockerignore"
    )]
    DiskFull,
    /// The image store has failed, or the client has closed its connection.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The kernel or the disk returned an error.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was being done, as a verb phrase.
        action: &'static str,
        /// To which path.
        path: PathBuf,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
}

/// Attaches action and path to an I/O result.
pub(crate) trait At<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, BuildError>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, BuildError> {
        self.map_err(Into::into).map_err(|source: io::Error| match is_full(&source) {
            true => BuildError::DiskFull,
            false => BuildError::Io { action, path: path.to_owned(), source },
        })
    }
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

//! Errors of builds, with messages for users.

use shoal_images::ImageError;
use std::{io, path::PathBuf};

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
    /// The host's Buildah lacks flags that builds use.
    #[error(
        "cannot build: this node has Buildah {found}, and builds need {oldest} or newer: upgrade it \
         (Debian 12 and Ubuntu 24.04 have a suitable version), or build the image on another host"
    )]
    TooOld {
        /// The installed version.
        found: String,
        /// The oldest supported version.
        oldest: &'static str,
    },
    /// The context, the Dockerfile or an option is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The command of a `RUN` has failed.
    #[error(transparent)]
    Step(FailedStep),
    /// Another step has failed, or Buildah has.
    #[error("{0}")]
    Failed(String),
    /// The client has left out a file that is no longer in the cache.
    #[error("the build cache has lost a file of the context: send all files again")]
    NotKept,
    /// Too many builds wait.
    #[error("this node has {0} builds already: try again when some have finished")]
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

/// A command that has ended with an error. The text is that of Docker's classic builder.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("The command '{command}' returned a non-zero code: {code}{remedy}")]
pub struct FailedStep {
    /// The command, with its shell.
    pub command: String,
    /// Its exit code.
    pub code: u8,
    /// Empty, or advice that begins with a semicolon.
    pub remedy: &'static str,
}

shoal_common::io_context!(BuildError, |action, path, source| {
    if shoal_common::is_disk_full(&source) {
        BuildError::DiskFull
    } else {
        BuildError::Io { action, path, source }
    }
});

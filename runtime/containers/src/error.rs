//! Errors of container operations, in Docker's wording where Docker has one.

use std::io;
use std::path::PathBuf;

use shoal_images::{ExtractError, ImageError};
use shoal_volumes::VolumeError;

/// How Docker's errors begin if the program of a new container, or of an exec, cannot be executed.
const CREATE_FAILED: &str = "failed to create task for container: failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process";
const EXEC_FAILED: &str = "OCI runtime exec failed: exec failed: unable to start container process";

/// The step at which the start of a process failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedStep {
    /// Finding its program or its working directory. In Docker these errors are runc's.
    Program,
    /// Anything else.
    Setup,
}

/// Why an operation on a container failed.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// No container has this id, name or id prefix.
    #[error("No such container: {reference}")]
    NotFound {
        /// The reference as given.
        reference: String,
    },
    /// The id prefix matches several containers.
    #[error("multiple IDs found with provided prefix: {prefix}")]
    Ambiguous {
        /// The prefix as given.
        prefix: String,
    },
    /// Another container has this name.
    #[error(
        "Conflict. The container name \"/{name}\" is already in use by container \"{id}\". You have to remove (or rename) that container to be able to reuse that name."
    )]
    NameTaken {
        /// The name.
        name: String,
        /// Id of the container that has the name.
        id: String,
    },
    /// The node has reached its limit of containers.
    #[error("this node already has {limit} containers: remove some (docker container prune)")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// A container or exec specification is invalid or not supported.
    #[error("invalid container {field}: {reason}")]
    Invalid {
        /// The invalid field.
        field: &'static str,
        /// What is wrong, and which values are valid.
        reason: String,
    },
    /// A mount is not possible on this host.
    #[error("invalid mount config for type \"{kind}\": {reason}")]
    Mount {
        /// `bind`, `volume`, `image`, `tmpfs`.
        kind: &'static str,
        /// What is wrong, in Docker's wording where Docker has one.
        reason: String,
    },
    /// The container could not be started. `code` is the exit code of Docker's client: 127 if the
    /// executable does not exist, 126 if it may not be executed, 125 otherwise.
    #[error("failed to start container {id}: {reason}")]
    Start {
        /// Short id.
        id: String,
        /// The reason, in Docker's wording where Docker has one.
        reason: String,
        /// Exit code.
        code: i32,
        /// What failed.
        step: FailedStep,
    },
    /// A process could not be started in a container. `code` as for `Start`.
    #[error("{reason}")]
    Exec {
        /// The reason, in Docker's wording where Docker has one.
        reason: String,
        /// Exit code.
        code: i32,
        /// What failed.
        step: FailedStep,
    },
    /// The operation needs a running container.
    #[error("container {id} is not running")]
    NotRunning {
        /// Full id.
        id: String,
    },
    /// The container to start is already running.
    #[error("container {id} is already running")]
    AlreadyRunning {
        /// Full id.
        id: String,
    },
    /// A killed container has processes that are blocked in the kernel.
    #[error(
        "container {id} was killed but has not exited within {seconds} s: one of its processes is \
         blocked in the kernel, usually by a disk or file server that does not respond; the \
         container exits when that responds"
    )]
    StillEnding {
        /// Short id.
        id: String,
        /// The time limit.
        seconds: u64,
    },
    /// The container to start has lost its secrets and configs.
    #[error(
        "the secrets and configs of container {id} are gone: they are kept in memory only until \
         the container exits or the host restarts; remove the container and create a new one"
    )]
    FilesGone {
        /// Short id.
        id: String,
    },
    /// Removal of a running, paused or restarting container without force.
    #[error("cannot remove container \"{name}\": {reason}")]
    RemoveRunning {
        /// Its name.
        name: String,
        /// Its state and what to do, in Docker's wording.
        reason: &'static str,
    },
    /// The container's state does not allow the operation: it is paused, for example.
    #[error("{reason}")]
    Conflict {
        /// The state and what to do, in Docker's wording where Docker has one.
        reason: String,
    },
    /// The container's shim is too old for exec and attach.
    #[error("container {id} was started by an earlier version: restart it to use exec and attach")]
    StartedEarlier {
        /// Short id.
        id: String,
    },
    /// The container's shim does not answer or has failed.
    #[error("the shim of container {id} failed: {reason}; its log is {}", log.display())]
    Shim {
        /// Short id.
        id: String,
        /// What happened.
        reason: String,
        /// The shim's log file.
        log: PathBuf,
    },
    /// The container's log driver keeps no log that can be read.
    #[error("configured logging driver does not support reading")]
    LogNotKept,
    /// A container has no file at a path.
    #[error("Could not find the file {path} in container {container}")]
    FileNotFound {
        /// The path as given.
        path: String,
        /// The container as the caller named it.
        container: String,
    },
    /// Nothing can be copied from a path, or extracted at it.
    #[error("{reason}")]
    NoTarget {
        /// The reason in Docker's wording.
        reason: &'static str,
    },
    /// An archive could not be extracted into a container.
    #[error(transparent)]
    Extract(#[from] ExtractError),
    /// The image store returned an error.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// A volume cannot be created or mounted.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// A system call failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed action, as a verb phrase.
        action: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A state file is not valid JSON.
    #[error("{} is damaged: {source}; remove its directory to forget the container", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: serde_json::Error,
    },
}

impl RuntimeError {
    /// The text for Docker's clients: completely in Docker's words where Docker has some.
    pub fn client_message(&self) -> String {
        match self {
            Self::Start { reason, step: FailedStep::Program, .. } => {
                format!("{CREATE_FAILED}: {reason}")
            }
            Self::Start { reason, .. } => reason.clone(),
            Self::Exec { reason, step: FailedStep::Program, .. } => {
                format!("{EXEC_FAILED}: {reason}")
            }
            other => other.to_string(),
        }
    }
}

shoal_common::io_context!(RuntimeError, |action, path, source| RuntimeError::Io {
    action,
    path,
    source
});

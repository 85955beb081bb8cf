//! Errors of operations on single containers and their networks, in Docker's wording where Docker
//! has one.

use shoal_container_spec::SpecError;
use shoal_containers::RuntimeError;
use shoal_images::ImageError;
use shoal_network::NetworkError;

/// Why an operation failed. Each variant stands for a status of Docker's API.
#[derive(Debug, thiserror::Error)]
pub enum StandaloneError {
    /// The container runtime returned an error.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The image store returned an error.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The container is already in the requested state (304).
    #[error("the container is already in the requested state")]
    NotModified,
    /// The request is invalid (400).
    #[error("{0}")]
    Invalid(String),
    /// There is no such object (404).
    #[error("{0}")]
    NotFound(String),
    /// The object's state does not allow it (409).
    #[error("{0}")]
    Conflict(String),
    /// It is never allowed for this object (403).
    #[error("{0}")]
    Forbidden(String),
    /// Docker has this feature, this version has not (501).
    #[error("{0}")]
    Unsupported(String),
    /// The host or a file is at fault (500).
    #[error("{0}")]
    Internal(String),
}

impl From<SpecError> for StandaloneError {
    fn from(error: SpecError) -> StandaloneError {
        match error {
            SpecError::Invalid(reason) => StandaloneError::Invalid(reason),
            SpecError::MountType(_) | SpecError::TmpfsOption(_) => {
                StandaloneError::Unsupported(error.to_string())
            }
            SpecError::NoGateway => StandaloneError::Internal(error.to_string()),
            SpecError::Runtime(error) => StandaloneError::Runtime(error),
        }
    }
}

impl From<NetworkError> for StandaloneError {
    fn from(error: NetworkError) -> StandaloneError {
        match error {
            NetworkError::Invalid(reason) => StandaloneError::Invalid(reason),
            NetworkError::NotFound(reason) => StandaloneError::NotFound(reason),
            NetworkError::Conflict(reason) => StandaloneError::Conflict(reason),
            NetworkError::Forbidden(reason) => StandaloneError::Forbidden(reason),
            NetworkError::Unsupported(reason) => StandaloneError::Unsupported(reason),
            NetworkError::Internal(reason) => StandaloneError::Internal(reason),
        }
    }
}

/// An invalid request, as a result.
pub(crate) fn invalid<T>(reason: impl Into<String>) -> Result<T, StandaloneError> {
    Err(StandaloneError::Invalid(reason.into()))
}

/// A feature that this version lacks, by the name of its field, as a result.
pub(crate) fn unsupported<T>(field: &str) -> Result<T, StandaloneError> {
    Err(StandaloneError::Unsupported(format!("{field} is not supported in this version")))
}

/// The same, with the reason or the remedy.
pub(crate) fn refused<T>(field: &str, why: &str) -> Result<T, StandaloneError> {
    Err(StandaloneError::Unsupported(format!("{field} is not supported: {why}")))
}

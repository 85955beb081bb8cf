//! Errors of operations on networks, in Docker's wording where Docker has one.

/// Why an operation failed. Each variant stands for a status of Docker's API.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The request is invalid (400).
    #[error("{0}")]
    Invalid(String),
    /// There is no such network (404).
    #[error("{0}")]
    NotFound(String),
    /// Other networks do not allow it (409).
    #[error("{0}")]
    Conflict(String),
    /// It is not allowed for this network (403).
    #[error("{0}")]
    Forbidden(String),
    /// Docker has this feature, this version has not (501).
    #[error("{0}")]
    Unsupported(String),
    /// The host or a file is at fault (500).
    #[error("{0}")]
    Internal(String),
}

/// An invalid request, as a result.
pub(crate) fn invalid<T>(reason: impl Into<String>) -> Result<T, NetworkError> {
    Err(NetworkError::Invalid(reason.into()))
}

/// A feature that Shoal lacks, by the name of its field and with the reason or the remedy, as a result.
pub(crate) fn refused<T>(field: &str, why: &str) -> Result<T, NetworkError> {
    Err(NetworkError::Unsupported(format!("{field} is not supported: {why}")))
}

//! Errors of requests: a status, a code in a header, and `{"message": …}`.
use axum::{
    Extension, Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde_json::json;
use shoal_build::BuildError;
use shoal_containers::RuntimeError;
use shoal_images::ImageError;
use shoal_model::{ControlError, ERROR_HEADER, ErrorCode};
use shoal_registry::RegistryError;
use shoal_standalone::StandaloneError;
use shoal_volumes::VolumeError;

/// An error response. Docker's client prints the message after `Error response from daemon: `.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
}

/// The result of a handler.
pub type Answer = Result<Response, ApiError>;

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> ApiError {
        ApiError { status, code: ErrorCode::of_status(status.as_u16()), message: message.into() }
    }

    /// Replaces the general code of the status.
    pub(crate) fn with_code(self, code: ErrorCode) -> ApiError {
        ApiError { code, ..self }
    }

    pub(crate) fn no_such_route() -> ApiError {
        ApiError::not_found("page not found").with_code(ErrorCode::NoSuchRoute)
    }

    /// An error with status 400.
    pub fn bad(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, message)
    }

    /// An error with status 404.
    pub fn not_found(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, message)
    }

    /// An error with status 409.
    pub fn conflict(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::CONFLICT, message)
    }

    /// A failure of the daemon itself (500).
    pub fn internal(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Refuses a feature of Docker that this version does not have. `what` ends with a verb:
    /// "pruning images is".
    pub(crate) fn unsupported(what: &str) -> ApiError {
        ApiError::new(StatusCode::NOT_IMPLEMENTED, format!("{what} not supported in this version"))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        if self.status == StatusCode::NOT_MODIFIED {
            return self.status.into_response();
        }
        let body = Json(json!({ "message": shoal_common::shortened(&self.message) }));
        // The audit log finds the reason of a refusal in the extension.
        (self.status, [(ERROR_HEADER, self.code.as_str())], Extension(self), body).into_response()
    }
}

impl From<ControlError> for ApiError {
    fn from(e: ControlError) -> ApiError {
        let status = StatusCode::from_u16(e.kind.status()).expect("each kind has a valid status");
        ApiError { status, code: e.code, message: e.message }
    }
}

impl From<ImageError> for ApiError {
    fn from(e: ImageError) -> ApiError {
        let status = match &e {
            ImageError::NotFound { .. } => {
                return ApiError::not_found(e.to_string()).with_code(ErrorCode::NoSuchImage);
            }
            ImageError::LayerMissing { .. } => {
                return ApiError::bad(e.to_string()).with_code(ErrorCode::LayerMissing);
            }
            ImageError::Ambiguous { .. }
            | ImageError::InvalidReference { .. }
            | ImageError::Corrupt { .. }
            | ImageError::InvalidContainerId { .. } => StatusCode::BAD_REQUEST,
            ImageError::NameRefused { .. } => StatusCode::FORBIDDEN,
            ImageError::DiskFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
            ImageError::InUse { .. }
            | ImageError::LastName { .. }
            | ImageError::ManyNames { .. } => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, e.to_string())
    }
}

impl From<BuildError> for ApiError {
    fn from(e: BuildError) -> ApiError {
        let status = match e {
            BuildError::Image(e) => return e.into(),
            BuildError::Invalid(_) => StatusCode::BAD_REQUEST,
            BuildError::Missing { .. } | BuildError::TooOld { .. } => StatusCode::NOT_IMPLEMENTED,
            BuildError::NotKept => StatusCode::GONE,
            BuildError::TooMany(_) => StatusCode::TOO_MANY_REQUESTS,
            BuildError::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            BuildError::Step(_) | BuildError::Failed(_) | BuildError::Io { .. } => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        ApiError::new(status, e.to_string())
    }
}

impl From<RegistryError> for ApiError {
    fn from(e: RegistryError) -> ApiError {
        let status = match &e {
            RegistryError::NotFound { .. }
            | RegistryError::Denied { .. }
            | RegistryError::NoSearch { .. }
            | RegistryError::NoSuchRepository { .. }
            | RegistryError::NoSuchTag { .. }
            | RegistryError::Platform { .. } => StatusCode::NOT_FOUND,
            RegistryError::PushByDigest => StatusCode::BAD_REQUEST,
            RegistryError::PushDenied { .. } => StatusCode::FORBIDDEN,
            RegistryError::Unauthorized { .. } => StatusCode::UNAUTHORIZED,
            RegistryError::RateLimited { .. } => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, e.to_string())
    }
}

impl From<RuntimeError> for ApiError {
    fn from(e: RuntimeError) -> ApiError {
        let status = match e {
            RuntimeError::Image(e) => return e.into(),
            RuntimeError::Volume(e) => return e.into(),
            RuntimeError::NotFound { .. } | RuntimeError::FileNotFound { .. } => {
                StatusCode::NOT_FOUND
            }
            // Not the fault of the request: the command exists and may be executed.
            RuntimeError::Start { code: 125, .. } => StatusCode::INTERNAL_SERVER_ERROR,
            RuntimeError::Ambiguous { .. }
            | RuntimeError::Invalid { .. }
            | RuntimeError::Mount { .. }
            | RuntimeError::NoTarget { .. }
            | RuntimeError::Start { .. }
            | RuntimeError::Exec { .. } => StatusCode::BAD_REQUEST,
            RuntimeError::NameTaken { .. }
            | RuntimeError::TooMany { .. }
            | RuntimeError::NotRunning { .. }
            | RuntimeError::Conflict { .. }
            | RuntimeError::StartedEarlier { .. }
            | RuntimeError::RemoveRunning { .. } => StatusCode::CONFLICT,
            RuntimeError::AlreadyRunning { .. } => StatusCode::NOT_MODIFIED,
            RuntimeError::LogNotKept => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, e.client_message())
    }
}

impl From<StandaloneError> for ApiError {
    fn from(e: StandaloneError) -> ApiError {
        match e {
            StandaloneError::Runtime(e) => e.into(),
            StandaloneError::Image(e) => e.into(),
            StandaloneError::NotModified => ApiError::new(StatusCode::NOT_MODIFIED, ""),
            StandaloneError::Invalid(text) => ApiError::bad(text),
            StandaloneError::NotFound(text) => ApiError::not_found(text),
            StandaloneError::Conflict(text) => ApiError::conflict(text),
            StandaloneError::Forbidden(text) => ApiError::new(StatusCode::FORBIDDEN, text),
            StandaloneError::Unsupported(text) => ApiError::new(StatusCode::NOT_IMPLEMENTED, text),
            StandaloneError::Internal(text) => ApiError::internal(text),
        }
    }
}

impl From<VolumeError> for ApiError {
    fn from(e: VolumeError) -> ApiError {
        let status = match &e {
            VolumeError::NotFound { .. } | VolumeError::NoDriver { .. } => StatusCode::NOT_FOUND,
            VolumeError::Invalid { .. } | VolumeError::Subpath { .. } => StatusCode::BAD_REQUEST,
            VolumeError::InUse { .. }
            | VolumeError::NameTaken { .. }
            | VolumeError::Pruning
            | VolumeError::TooMany { .. } => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, e.to_string())
    }
}

impl From<tokio::task::JoinError> for ApiError {
    fn from(e: tokio::task::JoinError) -> ApiError {
        ApiError::internal(format!("the request was interrupted: {e}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::ErrorKind;

    #[test]
    fn kinds_of_refusals_have_docker_s_status() {
        for (kind, status) in [
            (ErrorKind::InvalidArgument, 400),
            (ErrorKind::FailedPrecondition, 400),
            (ErrorKind::PermissionDenied, 403),
            (ErrorKind::Unauthenticated, 401),
            (ErrorKind::Unconfirmed, 503),
            (ErrorKind::Unimplemented, 501),
            (ErrorKind::NotFound, 404),
            (ErrorKind::AlreadyExists, 409),
            (ErrorKind::Unknown, 500),
            (ErrorKind::Unavailable, 503),
        ] {
            let error = ApiError::from(ControlError::new(kind, "x"));
            assert_eq!(error.status.as_u16(), status, "{kind:?}");
        }
    }

    #[test]
    fn errors_of_single_containers_have_docker_s_status() {
        let text = || "x".to_owned();
        let step = shoal_containers::FailedStep::Setup;
        let start = |code| RuntimeError::Start { id: text(), reason: text(), code, step };
        let image = ImageError::NotFound { reference: "a:latest".to_owned() };
        for (error, status) in [
            (StandaloneError::NotModified, 304),
            (StandaloneError::Invalid(text()), 400),
            (StandaloneError::Forbidden(text()), 403),
            (StandaloneError::NotFound(text()), 404),
            (StandaloneError::Conflict(text()), 409),
            (StandaloneError::Internal(text()), 500),
            (StandaloneError::Unsupported(text()), 501),
            (StandaloneError::Runtime(start(127)), 400),
            (StandaloneError::Runtime(start(125)), 500),
            (StandaloneError::Image(image), 404),
        ] {
            assert_eq!(ApiError::from(error).status.as_u16(), status);
        }
    }

    #[tokio::test]
    async fn a_huge_value_is_not_repeated_whole() {
        let response = ApiError::bad(format!("{} is no name", "x".repeat(500_000))).into_response();
        let body = axum::body::to_bytes(response.into_body(), 300).await.unwrap();
        assert!(body.ends_with(b"x is no name\"}"));
    }
}

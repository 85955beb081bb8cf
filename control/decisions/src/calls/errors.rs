//! Errors of the control API, with Docker's texts.
use shoal_model::{ApplyError, ControlError, ErrorCode, ErrorKind, ObjectKind};

/// An error in the form that SwarmKit's errors have in Docker: `rpc error: code = … desc = …`.
pub fn refuse(kind: ErrorKind, text: impl std::fmt::Display) -> ControlError {
    let code = match kind {
        ErrorKind::InvalidArgument => "InvalidArgument",
        ErrorKind::FailedPrecondition => "FailedPrecondition",
        ErrorKind::NotFound => "NotFound",
        ErrorKind::AlreadyExists => "AlreadyExists",
        ErrorKind::Unavailable => "Unavailable",
        ErrorKind::Unconfirmed => "Aborted",
        ErrorKind::PermissionDenied => "PermissionDenied",
        ErrorKind::Unauthenticated => "Unauthenticated",
        ErrorKind::Unimplemented => "Unimplemented",
        ErrorKind::Unknown => "Unknown",
    };
    ControlError::new(kind, format!("rpc error: code = {code} desc = {text}"))
}

/// The request is invalid.
pub fn invalid(text: impl std::fmt::Display) -> ControlError {
    refuse(ErrorKind::InvalidArgument, text)
}

/// The object does not exist. Docker's daemon looks up objects itself, so its text has no gRPC
/// code.
pub fn not_found(kind: ObjectKind, id: &str) -> ControlError {
    ControlError::new(ErrorKind::NotFound, format!("{} {id} not found", kind.as_str()))
}

/// The object has changed since the user read it.
pub fn out_of_sequence() -> ControlError {
    refuse(ErrorKind::Unknown, "update out of sequence").with_code(ErrorCode::OutOfSequence)
}

/// The error for changes that the state has rejected.
pub fn apply_error(error: ApplyError) -> ControlError {
    match error {
        ApplyError::OutOfSequence { .. } => out_of_sequence(),
        ApplyError::NameTaken { .. } => {
            let text = format!("name conflicts with an existing object: {error}");
            refuse(ErrorKind::AlreadyExists, text)
        }
        ApplyError::IngressPresent { .. } => refuse(ErrorKind::AlreadyExists, error),
        ApplyError::SubnetTaken { .. } => refuse(ErrorKind::FailedPrecondition, error),
        ApplyError::InUse { .. } | ApplyError::Missing { .. } => invalid(error),
    }
}

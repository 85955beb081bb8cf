//! Why a request about a stack's history fails.
use crate::revisions::MAX_REVISION_BYTES;
use shoal_api::feature::ApiError;
use shoal_model::{ControlError, ErrorKind, RecordError, stacks::RevisionNumber};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error(
        "this command stalled and lost its lock on stack {0}, so another deployment may have \
         changed the stack: check `shoal stack history {0}`, and then repeat the command"
    )]
    LeaseLost(String),
    #[error("stack {stack} has no revision {number}: see `shoal stack history {stack}`")]
    NoRevision { stack: String, number: RevisionNumber },
    #[error("a revision can take at most {MAX_REVISION_BYTES} bytes compressed: split the stack")]
    TooLarge,
    /// The parser's message might quote a variable.
    #[error("the revision's content is not in a format that this version can read")]
    Unreadable,
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl From<HistoryError> for ControlError {
    fn from(error: HistoryError) -> ControlError {
        let kind = match error {
            HistoryError::LeaseLost(_) => ErrorKind::AlreadyExists,
            HistoryError::NoRevision { .. } => ErrorKind::NotFound,
            HistoryError::TooLarge => ErrorKind::InvalidArgument,
            HistoryError::Unreadable | HistoryError::Record(_) => ErrorKind::Unknown,
        };
        ControlError::new(kind, error.to_string())
    }
}

impl From<HistoryError> for ApiError {
    fn from(error: HistoryError) -> ApiError {
        ControlError::from(error).into()
    }
}

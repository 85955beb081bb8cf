//! Encoding of calls between managers: a version byte, then postcard.

use serde::{Serialize, de::DeserializeOwned};

/// Increased when a manager of an earlier version could misread a call.
const VERSION: u8 = 1;

/// Why a message from another manager could not be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the other manager uses another version of the Raft protocol ({0:?}, not {VERSION})")]
    Version(Option<u8>),
    #[error("the other manager's message cannot be decoded")]
    Format(#[source] Box<dyn std::error::Error + Send + Sync>),
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, WireError> {
    let mut bytes = vec![VERSION];
    postcard::to_extend(value, &mut bytes).map_err(|error| WireError::Format(error.into()))?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => {
            postcard::from_bytes(rest).map_err(|error| WireError::Format(error.into()))
        }
        other => Err(WireError::Version(other.map(|(version, _)| *version))),
    }
}

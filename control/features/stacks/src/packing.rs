//! Compressed JSON. A stack's services repeat each other, so even thousands fit into one proposal.
use crate::{error::HistoryError, revisions::MAX_REVISION_BYTES};
use flate2::{
    Compression,
    bufread::{ZlibDecoder, ZlibEncoder},
};
use serde::{Serialize, de::DeserializeOwned};
use std::io::Read;

/// Twice the largest request.
const MAX_JSON_BYTES: usize = 32 << 20;

pub(crate) fn pack(value: &impl Serialize) -> Result<Vec<u8>, HistoryError> {
    let json = serde_json::to_vec(value).map_err(|_| HistoryError::Unreadable)?;
    if json.len() > MAX_JSON_BYTES {
        return Err(HistoryError::TooLarge);
    }
    read(ZlibEncoder::new(json.as_slice(), Compression::default()), MAX_REVISION_BYTES)
}

pub(crate) fn unpack<T: DeserializeOwned>(packed: &[u8]) -> Result<T, HistoryError> {
    let json = read(ZlibDecoder::new(packed), MAX_JSON_BYTES)?;
    serde_json::from_slice(&json).map_err(|_| HistoryError::Unreadable)
}

fn read(source: impl Read, limit: usize) -> Result<Vec<u8>, HistoryError> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(|_| HistoryError::Unreadable)?;
    if bytes.len() > limit { Err(HistoryError::TooLarge) } else { Ok(bytes) }
}

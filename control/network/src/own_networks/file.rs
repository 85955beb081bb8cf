//! The files with the networks of this node.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_common::{Durability, replace_file, spawn_blocking};

use crate::error::NetworkError;

/// Reads a file. `None` if it is missing or damaged.
pub(super) async fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, NetworkError> {
    let failed = |action: &str, error: io::Error| {
        NetworkError::Internal(format!("cannot {action} {}: {error}", file.display()))
    };
    let text = match tokio::fs::read(file).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| failed("read", error))?,
    };
    match serde_json::from_slice(&text) {
        Ok(networks) => Ok(Some(networks)),
        Err(error) => {
            let kept = file.with_extension("damaged.json");
            tracing::error!(
                %error, kept = %kept.display(),
                "a file with this node's networks is damaged: only those of running containers are \
                 left"
            );
            tokio::fs::rename(file, kept).await.map_err(|error| failed("rename", error))?;
            Ok(None)
        }
    }
}

/// Replaces a file.
pub(super) async fn write(
    file: &Path,
    networks: Vec<impl Serialize + Send + 'static>,
) -> Result<(), NetworkError> {
    let path = file.to_owned();
    let written = spawn_blocking(move || {
        let text = serde_json::to_vec(&networks)?;
        replace_file(&path, &text, Durability::PowerCut)
    });
    let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    written.map_err(|error| {
        NetworkError::Internal(format!("cannot write {}: {error}", file.display()))
    })
}

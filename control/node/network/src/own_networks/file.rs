//! The files with the networks of this node.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_common::{Durability, JsonFile, OnDamage, chain, replace_file, spawn_blocking};

use crate::error::NetworkError;

/// Reads a file. `None` if it is missing or damaged.
pub(super) async fn read<T: DeserializeOwned + Send + 'static>(
    file: &Path,
) -> Result<Option<T>, NetworkError> {
    let consequence = "only the networks of running containers are left";
    let file = JsonFile::new(file, OnDamage::SetAside { consequence });
    let read = spawn_blocking(move || file.read()).await;
    let read = read.map_err(|error| NetworkError::Internal(chain(&error)))?;
    read.map_err(|error| NetworkError::Internal(chain(&error)))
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

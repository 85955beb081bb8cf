//! Calls to plugins of any kind. Their protocols differ only in methods and JSON.

use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;
use tokio::time::timeout;

use super::PluginDirectories;
use super::address;
use super::client::{CallError, exchange};

/// The error in an answer with an error status.
#[derive(Deserialize)]
struct Refusal {
    #[serde(rename = "Err")]
    err: String,
}

impl PluginDirectories {
    /// Sends JSON to a plugin, and returns the JSON of its answer. The plugin is searched for each
    /// time. A tag `:latest` in its name is ignored, as in Docker.
    ///
    /// # Errors
    /// The reason, in the plugin's words if it has answered.
    pub async fn call(
        &self,
        plugin: &str,
        method: &str,
        request: Vec<u8>,
        time_limit: Duration,
    ) -> Result<Vec<u8>, String> {
        let answer = self.post(plugin, method, request, time_limit).await;
        let (status, answer) = answer.map_err(CallError::into_reason)?;
        if status.is_success() {
            return Ok(answer);
        }
        Err(match serde_json::from_slice::<Refusal>(&answer) {
            Ok(refusal) if !refusal.err.is_empty() => format!("{method}: {}", refusal.err),
            _ => format!("{method}: status {status}"),
        })
    }

    /// Like [`Self::call`], but returns status and body of any answer.
    ///
    /// # Errors
    /// If there is no answer.
    #[shoal_common::boxed]
    pub async fn post(
        &self,
        plugin: &str,
        method: &str,
        request: Vec<u8>,
        time_limit: Duration,
    ) -> Result<(StatusCode, Vec<u8>), CallError> {
        let name = plugin.strip_suffix(":latest").unwrap_or(plugin);
        let missing = || CallError::Unreachable(format!("plugin \"{name}\" not found"));
        let address = address::find(self, name).ok_or_else(missing)?;
        let answer = timeout(time_limit, exchange(&address, method, request)).await;
        let seconds = time_limit.as_secs();
        let late = |_| CallError::Failed(format!("no response to {method} within {seconds} s"));
        let (status, answer) = answer.map_err(late)??;
        Ok((status, answer.to_vec()))
    }

    /// Whether there is a socket or a file for a plugin of this name.
    pub fn has(&self, plugin: &str) -> bool {
        address::find(self, plugin.strip_suffix(":latest").unwrap_or(plugin)).is_some()
    }
}

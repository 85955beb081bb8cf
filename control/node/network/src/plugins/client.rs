//! One call to a network or IPAM plugin.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_volumes::{CallError, PluginDirectories};

use crate::error::NetworkError;

/// Status of a method that a plugin does not have.
const NOT_FOUND: u16 = 404;
/// Maximum length of a plugin's own words in an error, characters.
const MAX_REASON: usize = 500;

/// A call has failed.
#[derive(Debug, thiserror::Error)]
#[error("plugin \"{plugin}\": {reason}")]
pub(crate) struct PluginError {
    plugin: String,
    reason: String,
    pub(super) kind: Failure,
}

/// What is known of the effect of a call that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// Nothing was sent.
    Unreachable,
    /// The plugin has not answered. It may have done what was asked.
    Unanswered,
    /// It does not have the method.
    Unknown,
    /// It has answered with an error.
    Refused,
    /// Its answer cannot be used. It may have done what was asked.
    Invalid,
}

impl PluginError {
    /// An answer that cannot be used.
    pub(super) fn invalid(plugin: &str, method: &str, reason: impl AsRef<str>) -> PluginError {
        let reason = format!("invalid response to {method}: {}", reason.as_ref());
        PluginError::new(plugin, Failure::Invalid, &reason)
    }

    pub(super) fn new(plugin: &str, kind: Failure, reason: &str) -> PluginError {
        let reason = reason.chars().take(MAX_REASON).collect();
        PluginError { plugin: plugin.to_owned(), reason, kind }
    }

    /// Whether the plugin has certainly done nothing.
    pub(super) fn had_no_effect(&self) -> bool {
        matches!(self.kind, Failure::Unreachable | Failure::Unknown | Failure::Refused)
    }
}

impl From<PluginError> for NetworkError {
    fn from(error: PluginError) -> NetworkError {
        NetworkError::Internal(error.to_string())
    }
}

/// Calls a method. The keys of the answer are in lower case.
pub(super) async fn call<T: DeserializeOwned>(
    directories: &PluginDirectories,
    (plugin, method): (&str, &str),
    request: &Value,
    time_limit: Duration,
) -> Result<T, PluginError> {
    let answer = directories.post(plugin, method, request.to_string().into(), time_limit).await;
    let (status, body) = answer.map_err(|error| match error {
        CallError::Unreachable(reason) => PluginError::new(plugin, Failure::Unreachable, &reason),
        CallError::Failed(reason) => PluginError::new(plugin, Failure::Unanswered, &reason),
    })?;
    let answer = serde_json::from_slice(&body).map(as_go_reads);
    // Network drivers use the first key, and IPAM drivers either.
    let refusal = answer.as_ref().ok().and_then(|answer| {
        let mut texts = ["err", "error"].into_iter().filter_map(|key| answer[key].as_str());
        texts.find(|text| !text.is_empty()).map(str::to_owned)
    });
    if refusal.is_some() || !status.is_success() {
        let kind = if status == NOT_FOUND { Failure::Unknown } else { Failure::Refused };
        let reason = refusal.unwrap_or_else(|| format!("status {status}"));
        return Err(PluginError::new(plugin, kind, &format!("{method}: {reason}")));
    }
    let answer = answer.map(|json| if json.is_null() { serde_json::json!({}) } else { json });
    let read = answer.and_then(serde_json::from_value);
    read.map_err(|error| PluginError::invalid(plugin, method, error.to_string()))
}

/// Plugins are written for Go's reader, to which the case of keys means nothing, and for which
/// `null` is the same as a missing key.
fn as_go_reads(json: Value) -> Value {
    match json {
        Value::Object(fields) => {
            let given = fields.into_iter().filter(|(_, value)| !value.is_null());
            given.map(|(key, value)| (key.to_lowercase(), as_go_reads(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(as_go_reads).collect(),
        other => other,
    }
}

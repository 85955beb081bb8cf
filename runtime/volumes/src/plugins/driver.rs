//! The calls of Docker's volume-plugin protocol.

use parking_lot::Mutex;
use shoal_common::Backoff;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::address::Address;
use super::client::{CallError, call};

/// Time limit for `Create` and `Mount`, for which a plugin may need its server (Docker's).
const LONG: Duration = Duration::from_secs(120);
/// Time limit for all other calls (Docker's).
const SHORT: Duration = Duration::from_secs(60);
/// Time limit for calls that only read: lists of drivers and volumes, and `inspect`.
const LISTING: Duration = Duration::from_secs(3);
/// How long a plugin that did not answer is left out when all plugins are called.
const SKIP_TIME: Duration = Duration::from_secs(30);
/// How long a call to an unreachable plugin is retried, with pauses of 1, 2, 4, … s (Docker's).
const RETRIES: Duration = Duration::from_secs(30);

/// Name of the protocol.
pub(crate) const VOLUME_DRIVER: &str = "VolumeDriver";

/// One plugin.
pub(crate) struct Plugin {
    name: String,
    address: Address,
    state: Mutex<PluginState>,
}

#[derive(Default, Clone)]
struct PluginState {
    /// The plugin's answers to the first calls; `None` if it has not been reached yet.
    activation: Option<Activation>,
    /// When the plugin last did not answer, and why.
    last_failure: Option<(Instant, String)>,
}

#[derive(Clone)]
struct Activation {
    implements: Vec<String>,
    scope: String,
}

/// A volume as its plugin describes it.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct RemoteVolume {
    pub(crate) name: String,
    #[serde(deserialize_with = "or_default")]
    pub(crate) mountpoint: PathBuf,
    #[serde(deserialize_with = "or_default")]
    pub(crate) created_at: String,
    pub(crate) status: Option<Value>,
}

/// Keys of all answers. Docker's daemon reads them in any case, and some plugins write `MountPoint`.
const KEYS: [&str; 10] = [
    "Err",
    "Mountpoint",
    "Volume",
    "Volumes",
    "Implements",
    "Capabilities",
    "Scope",
    "Name",
    "CreatedAt",
    "Status",
];

/// An answer with the keys as in [`KEYS`].
fn with_known_keys(answer: Value) -> Value {
    match answer {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(key, value)| {
                match KEYS.iter().find(|known| known.eq_ignore_ascii_case(&key)) {
                    // The status is the plugin's own and is shown as it is.
                    Some(&"Status") => ("Status".to_owned(), value),
                    Some(known) => ((*known).to_owned(), with_known_keys(value)),
                    None => (key, value),
                }
            });
            Value::Object(fields.collect())
        }
        Value::Array(items) => items.into_iter().map(with_known_keys).collect(),
        other => other,
    }
}

/// Fields of all answers. Each call uses one or two of them.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Answer {
    #[serde(deserialize_with = "or_default")]
    err: String,
    #[serde(deserialize_with = "or_default")]
    mountpoint: PathBuf,
    volume: Option<RemoteVolume>,
    #[serde(deserialize_with = "or_default")]
    volumes: Vec<RemoteVolume>,
    #[serde(deserialize_with = "or_default")]
    capabilities: Capabilities,
    #[serde(deserialize_with = "or_default")]
    implements: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Capabilities {
    scope: String,
}

/// Accepts `null` for an empty value, because Go writes it.
fn or_default<'de, D: serde::Deserializer<'de>, T: Default + DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(from)?.unwrap_or_default())
}

impl Plugin {
    pub(super) fn new(name: String, address: Address) -> Self {
        Self { name, address, state: Mutex::default() }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    fn state(&self) -> PluginState {
        self.state.lock().clone()
    }

    fn set(&self, change: impl FnOnce(&mut PluginState)) {
        change(&mut self.state.lock());
    }

    /// `local`: each host has its own volumes; `global`: all hosts have the same.
    pub(crate) fn scope(&self) -> String {
        self.state().activation.map_or_else(|| "local".to_owned(), |activation| activation.scope)
    }

    /// Whether the plugin answers and is a volume driver. For calls to all plugins.
    pub(super) fn is_volume_driver(&self) -> bool {
        self.implements(VOLUME_DRIVER)
    }

    /// The same for any protocol.
    pub(super) fn implements(&self, protocol: &str) -> bool {
        if self.failure().is_some() {
            return false;
        }
        match self.activate(LISTING) {
            Ok(()) => {
                self.state().activation.is_some_and(|g| g.implements.iter().any(|p| p == protocol))
            }
            Err(e) => {
                let reason = e.into_reason();
                self.set(|state| state.last_failure = Some((Instant::now(), reason)));
                false
            }
        }
    }

    /// Why the plugin is left out at present when all plugins are called; `None` if it is not.
    pub(super) fn failure(&self) -> Option<String> {
        let last_failure = self.state().last_failure;
        last_failure.filter(|(since, _)| since.elapsed() < SKIP_TIME).map(|(_, reason)| reason)
    }

    pub(super) fn list(&self) -> Result<Vec<RemoteVolume>, String> {
        let all = self.call_once("VolumeDriver.List", &json!({}), LISTING);
        all.map(|answer| answer.volumes).map_err(|e| {
            let reason = e.into_reason();
            self.set(|state| state.last_failure = Some((Instant::now(), reason.clone())));
            reason
        })
    }

    /// The volume of this name, if the plugin has it. For calls to all plugins.
    pub(crate) fn look_up(&self, name: &str) -> Option<RemoteVolume> {
        let answer = self.call_once("VolumeDriver.Get", &json!({ "Name": name }), LISTING);
        answer.ok()?.volume.filter(|volume| volume.name == name)
    }

    /// Returns the volume if the plugin already has it.
    pub(crate) fn get(&self, name: &str) -> Result<Option<RemoteVolume>, String> {
        let answer = self.call_with_retries("VolumeDriver.Get", &json!({ "Name": name }), SHORT);
        match answer {
            Ok(answer) => Ok(answer.volume),
            // The plugin's own error means that it has no such volume.
            Err(Refusal::PluginError(_)) => Ok(None),
            Err(Refusal::NoAnswer(reason)) => Err(reason),
        }
    }

    pub(crate) fn create(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        let request = json!({ "Name": name, "Opts": options });
        self.call_with_retries("VolumeDriver.Create", &request, LONG)
            .map(drop)
            .map_err(Refusal::into_reason)
    }

    pub(crate) fn remove(&self, name: &str) -> Result<(), String> {
        let answer = self.call_with_retries("VolumeDriver.Remove", &json!({ "Name": name }), SHORT);
        answer.map(drop).map_err(Refusal::into_reason)
    }

    /// Makes a volume's content available to `user`, and returns its path on this host.
    pub(crate) fn mount(&self, name: &str, user: &str) -> Result<PathBuf, String> {
        let request = json!({ "Name": name, "ID": user });
        let answer = self.call_with_retries("VolumeDriver.Mount", &request, LONG);
        let at = answer.map_err(Refusal::into_reason)?.mountpoint;
        if at.is_absolute() && at.parent().is_some() {
            return Ok(at);
        }
        let _ = self.unmount(name, user); // the plugin reported it as mounted
        Err(format!("it reported the mount point {at:?}, which is not a path of this host"))
    }

    pub(crate) fn unmount(&self, name: &str, user: &str) -> Result<(), String> {
        let request = json!({ "Name": name, "ID": user });
        // No retries: a plugin that has ended has nothing mounted, and the end of the container
        // must not wait for its restart.
        let answer = self.call_once("VolumeDriver.Unmount", &request, SHORT);
        answer.map(drop).map_err(CallError::into_reason)
    }

    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        let answer = self.call_once("VolumeDriver.Path", &json!({ "Name": name }), LISTING);
        answer.ok().map(|a| a.mountpoint).filter(|path| path.is_absolute())
    }

    /// Makes the first calls to a plugin, unless it has answered them.
    fn activate(&self, time_limit: Duration) -> Result<(), CallError> {
        if self.state().activation.is_some() {
            return Ok(());
        }
        let answer = self.exchange("Plugin.Activate", &json!({}), time_limit)?;
        let is_volume_driver = answer.implements.iter().any(|kind| kind == VOLUME_DRIVER);
        let mut scope = "local".to_owned();
        if is_volume_driver {
            // Older plugins do not know this call, and are local.
            let capabilities = self.exchange("VolumeDriver.Capabilities", &json!({}), time_limit);
            if capabilities.is_ok_and(|a| a.capabilities.scope.eq_ignore_ascii_case("global")) {
                scope = "global".to_owned();
            }
        }
        self.set(|state| {
            state.activation = Some(Activation { implements: answer.implements, scope });
            state.last_failure = None;
        });
        Ok(())
    }

    /// Makes a call with retries: a plugin that cannot be reached may just be starting.
    fn call_with_retries(
        &self,
        method: &str,
        request: &Value,
        time_limit: Duration,
    ) -> Result<Answer, Refusal> {
        let begin = Instant::now();
        let mut backoff = Backoff::unlimited(Duration::from_secs(1));
        loop {
            let pause = backoff.advance();
            let answer =
                self.activate(time_limit).and_then(|()| self.call(method, request, time_limit));
            match answer {
                Err(CallError::Unreachable(reason)) if begin.elapsed() + pause < RETRIES => {
                    tracing::warn!(
                        plugin = self.name,
                        reason,
                        "cannot reach the volume plugin; trying again in {pause:?}"
                    );
                    sleep(pause);
                }
                Err(e) => return Err(Refusal::NoAnswer(e.into_reason())),
                Ok(answer) if answer.err.is_empty() => return Ok(answer),
                Ok(answer) => return Err(Refusal::PluginError(answer.err)),
            }
        }
    }

    /// Makes a call without retries.
    fn call_once(
        &self,
        method: &str,
        request: &Value,
        time_limit: Duration,
    ) -> Result<Answer, CallError> {
        self.activate(time_limit)?;
        self.exchange(method, request, time_limit)
    }

    /// Makes a call, and returns an error of the plugin as an error.
    fn exchange(
        &self,
        method: &str,
        request: &Value,
        time_limit: Duration,
    ) -> Result<Answer, CallError> {
        let answer = self.call(method, request, time_limit)?;
        if answer.err.is_empty() { Ok(answer) } else { Err(CallError::Failed(answer.err)) }
    }

    fn call(
        &self,
        method: &str,
        request: &(impl Serialize + ?Sized),
        time_limit: Duration,
    ) -> Result<Answer, CallError> {
        let failed = |reason: String| CallError::Failed(format!("{method}: {reason}"));
        let body = serde_json::to_vec(request).map_err(|e| failed(e.to_string()))?;
        let (status, body) = call(&self.address, method, body, time_limit)?;
        let answer = serde_json::from_slice::<Value>(&body);
        let answer = answer.and_then(|a| serde_json::from_value::<Answer>(with_known_keys(a)));
        if status.is_success() {
            return answer
                .map_err(|e| failed(format!("the response does not follow the protocol: {e}")));
        }
        // Some plugins also set an error status when they return an error.
        match answer {
            Ok(answer) if !answer.err.is_empty() => Ok(answer),
            _ => Err(failed(format!("status {status}"))),
        }
    }
}

/// Why a call has no result.
enum Refusal {
    /// The plugin returned this error.
    PluginError(String),
    /// The plugin did not answer.
    NoAnswer(String),
}

impl Refusal {
    fn into_reason(self) -> String {
        match self {
            Refusal::PluginError(reason) | Refusal::NoAnswer(reason) => reason,
        }
    }
}

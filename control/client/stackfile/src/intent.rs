//! What a service's definition means to Compose, where Swarm would make something else of it.
//!
//! The converted specification has Swarm's meaning. A deployment chooses between the two, since it
//! knows what the cluster runs already.

use super::{Readings, values::scalar};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use std::collections::BTreeMap;

/// The keys of `deploy` that files for one host commonly have, too.
const FOR_ONE_HOST: [&str; 2] = ["resources", "restart_policy"];
const SOCKETS: [&str; 3] = ["/var/run/docker.sock", "/run/docker.sock", "/run/shoal/shoal.sock"];

/// What Compose would do with one service.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Intent {
    /// Its variables.
    pub variables: Readings,
    /// What it says about restarts.
    pub restart: Restart,
    /// Whether its `deploy` section shows that it was written for a cluster.
    pub is_for_cluster: bool,
    /// Whom its `deploy` section is for, as far as its volumes are concerned.
    pub audience: Audience,
    /// Whether it mounts Docker's socket.
    pub mounts_socket: bool,
    /// Whether it has `profiles`. The caller sets this, since [`select`](crate::select) removes the key.
    pub is_in_profile: bool,
}

/// Whom a `deploy` section is for. A file is for the last of these that any of its services has.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Audience {
    /// It has only limits, a restart policy and Shoal's own labels.
    #[default]
    OneHost,
    /// It has settings such as `replicas`, which say nothing about nodes. The command decides.
    Either,
    /// It has a placement, or is global.
    Cluster,
}

/// What a definition says about restarts.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Restart {
    /// Nothing. Compose then restarts nothing, and Swarm everything.
    #[default]
    Unsaid,
    /// `restart: "no"`, which Swarm ignores.
    No,
    /// It has a policy on which both agree.
    Policy,
}

#[derive(Deserialize)]
struct Definition {
    #[serde(default)]
    restart: Value,
    deploy: Option<BTreeMap<String, Option<IgnoredAny>>>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Volume {
    Short(String),
    Long { source: String },
    Other(IgnoredAny),
}

impl Intent {
    pub(super) fn of(service: &Value, variables: Readings) -> Result<Intent, String> {
        let definition = Definition::deserialize(service).map_err(|error| error.to_string())?;
        let mut deploy = definition.deploy.unwrap_or_default();
        deploy.retain(|_, value| value.is_some());
        let restart = match scalar(&definition.restart)?.as_str() {
            _ if deploy.contains_key("restart_policy") => Restart::Policy,
            "" => Restart::Unsaid,
            "no" => Restart::No,
            _ => Restart::Policy,
        };
        let mut sources = definition.volumes.iter().flatten().filter_map(|volume| match volume {
            Volume::Short(text) => text.split_once(':').map(|(source, _)| source),
            Volume::Long { source } => Some(source.as_str()),
            Volume::Other(_) => None,
        });
        Ok(Intent {
            variables,
            restart,
            is_in_profile: false,
            audience: Audience::of(&service["deploy"]),
            is_for_cluster: deploy.keys().any(|key| !FOR_ONE_HOST.contains(&key.as_str())),
            mounts_socket: sources.any(|path| SOCKETS.contains(&&*shoal_common::clean_path(path))),
        })
    }
}

impl Audience {
    fn of(deploy: &Value) -> Audience {
        let settings =
            deploy.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let audiences = settings.map(|(key, value)| match key.as_str() {
            "placement" => Audience::Cluster,
            "mode" if value.as_str().is_some_and(|mode| mode.starts_with("global")) => {
                Audience::Cluster
            }
            // Backups and standbys have to be asked for here.
            "labels" if has_only_own_labels(value) => Audience::OneHost,
            key if FOR_ONE_HOST.contains(&key) => Audience::OneHost,
            _ => Audience::Either,
        });
        audiences.max().unwrap_or(Audience::OneHost)
    }
}

fn has_only_own_labels(labels: &Value) -> bool {
    let of_map = labels.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    let of_list = labels.as_array().into_iter().flatten().filter_map(Value::as_str);
    of_map.chain(of_list).all(|label| label.starts_with("shoal."))
}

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
    /// Whether it mounts Docker's socket.
    pub mounts_socket: bool,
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
            is_for_cluster: deploy.keys().any(|key| !FOR_ONE_HOST.contains(&key.as_str())),
            mounts_socket: sources.any(|path| SOCKETS.contains(&&*shoal_common::clean_path(path))),
        })
    }
}

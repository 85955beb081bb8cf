//! What the cluster's state knows of the HTTP proxy. Its settings and routes are the crate `shoal-routes`'s.
use crate::{ContainerAttachment, Content, Dependency, TableService};
use serde::{Deserialize, Serialize};
pub use shoal_labels::HTTP_HOST as HTTP_HOST_LABEL;
pub(crate) use shoal_labels::PROXY_REACHES as REACHES;
use std::collections::BTreeMap;

/// Beginning of the names of secrets that stand for records in data format 6. No user's name has a slash.
const HIDDEN_PREFIX: &str = "shoal/";
const PROXY_PREFIX: &str = "proxy-";

/// A user's call about the proxy. Each is answered by the JSON of its overview.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HttpCall {
    /// Changes nothing.
    Inspect,
    /// Turns it on, or changes its settings.
    Set {
        /// The settings.
        settings: serde_json::Value,
        /// Only tell what would come of them.
        dry_run: bool,
    },
    /// Turns it off.
    Disable {
        /// Forget accounts and certificates, too.
        certificates: bool,
    },
    /// Adds certificates that another proxy has ordered, given as JSON.
    Import(Content),
}

/// The id by which a node's proxy is on the network `ingress`, like a single container.
pub fn proxy_id(node: &str) -> String {
    format!("{PROXY_PREFIX}{node}")
}

/// Whether this is a [`proxy_id`]. The ids of tasks and containers have no hyphen.
pub fn is_proxy(id: &str) -> bool {
    id.starts_with(PROXY_PREFIX)
}

/// The kind of the record with the proxy's settings.
pub const HTTP_SETTINGS: &str = "http-settings";

impl Dependency {
    /// Whether the managers keep it for themselves, so that the API does not show it.
    pub fn is_hidden(&self) -> bool {
        self.name.starts_with(HIDDEN_PREFIX)
    }
}

impl ContainerAttachment {
    /// The options of the service that stands for it in tables.
    pub fn options(&self) -> BTreeMap<String, String> {
        let reaches = (!self.reaches.is_empty()).then(|| self.reaches.join(","));
        reaches.map(|networks| (REACHES.to_owned(), networks)).into_iter().collect()
    }
}

impl TableService {
    /// Whether it stands for a node's proxy.
    pub fn is_proxy(&self) -> bool {
        self.is_container() && is_proxy(&self.id)
    }
}

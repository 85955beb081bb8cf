//! What the API tells of the proxy.
use crate::{RouteTable, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The answer to `GET /shoal/http`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    /// `None` while the proxy is off.
    pub settings: Option<Settings>,
    /// The routes.
    pub table: RouteTable,
    /// The certificates, also those that are only wanted.
    pub certificates: Vec<CertificateStatus>,
    /// The root of the cluster's own CA for names that no other CA can check, in PEM, once it exists.
    pub own_root: Option<String>,
    /// The nodes that are up and are to run the proxy.
    pub nodes: Vec<NodeStatus>,
}

impl Overview {
    /// The first few notices of all nodes, each once. A CDN has many addresses.
    pub fn notices(&self) -> impl Iterator<Item = &String> {
        const MAX_NOTICES: usize = 10;
        BTreeSet::from_iter(self.nodes.iter().flat_map(|node| &node.notices))
            .into_iter()
            .take(MAX_NOTICES)
    }
}

/// The proxy of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The node's host name.
    pub hostname: String,
    /// Whether it listens, and has the present routes and certificates.
    pub is_current: bool,
    /// Why it does not work.
    pub error: Option<String>,
    /// Sentences about fronts that it has seen lately, and that do not fit the settings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
}

/// A certificate, or the attempts to get it. Times are seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// Its names, the main one first.
    pub names: Vec<String>,
    /// Where it comes from: `resolver NAME`, `secret NAME` or `own CA`.
    pub source: String,
    /// Its start and end, if there is one.
    pub valid: Option<(i64, i64)>,
    /// When it is ordered next.
    pub next_order: Option<i64>,
    /// Why the last order has failed, or why its secret is of no use.
    pub error: Option<String>,
    /// A name that leads to no node with the proxy, and where it leads, in a sentence.
    pub points_elsewhere: Option<String>,
}

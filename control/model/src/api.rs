//! The bodies of Shoal's own routes, which the API server and the client share. Routes whose body is
//! a cluster object use that object's type.
//!
//! Responses have no defaults, so that an incomplete one is an error.
use crate::{
    Balancer, Guest, VolumeCopy,
    access::{AuditEntry, Permit},
    docker,
    previews::Preview,
    stacks::History,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_policy::{Cuts, Suggestion};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// A node whose part of a response is missing.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MissingNode {
    /// Its host name.
    pub node: String,
    /// Why it is missing.
    pub reason: String,
}

/// The responses of all nodes to one request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeResponses<T> {
    /// By the nodes' IDs.
    pub nodes: BTreeMap<String, T>,
    /// The nodes that have not responded.
    pub missing: Vec<MissingNode>,
}

/// `GET balancers`. A manager passes each load balancer on without reading it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Balancers<B = Balancer> {
    /// By the nodes' IDs.
    pub balancers: BTreeMap<String, B>,
    /// The nodes that have not responded.
    pub missing: Vec<MissingNode>,
}

/// What a manager adds to each line of `GET flows?all=1`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FlowOrigin {
    /// The host name. `None` in the lines of a single node.
    pub node: Option<String>,
    /// Why the node's flows are missing from now on. Empty if they have resumed.
    pub missing: Option<String>,
}

/// `GET audit`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AuditLog {
    /// The oldest comes first.
    pub entries: Vec<AuditEntry>,
    /// The nodes that have not responded.
    pub missing: Vec<MissingNode>,
}

/// The response to `POST tokens`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NewToken {
    /// The secret, which the cluster does not store.
    pub token: Zeroizing<String>,
    /// What the token allows, and for how long.
    pub permit: Permit,
    /// For the user.
    pub warnings: Vec<String>,
}

/// `POST bans`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewBans {
    /// Addresses or prefixes.
    pub clients: Vec<String>,
    /// `None` bans them permanently.
    pub seconds: Option<u64>,
}

/// `POST bans/lift`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LiftedBans {
    /// Addresses or prefixes.
    pub clients: Vec<String>,
    /// Whether to lift only the bans that this node made.
    pub own: bool,
}

/// `POST log-level`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewLogFilter {
    /// Such as `debug`.
    pub filter: String,
}

/// `GET format`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FormatSetting {
    /// The data format of the cluster's state.
    pub format: u32,
}

/// One node's response to `GET ended-logs/SERVICE`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EndedTasks {
    /// Its host name.
    pub node: String,
    /// The tasks whose logs it has kept.
    pub tasks: Vec<EndedTask>,
}

/// The container of a task that has exited.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EndedTask {
    /// The container's ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// `SERVICE.SLOT.TASK`.
    pub name: String,
    /// Its exit code.
    pub exit_code: i32,
    /// In the form of RFC 3339.
    pub finished_at: String,
}

/// An entry of `GET guest-nodes`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GuestNode {
    /// The node's ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its host name.
    pub hostname: String,
    /// The names of the guests that have an address.
    pub guests: Vec<String>,
}

/// The response to `POST guests`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct InvitedGuest {
    /// The new guest.
    pub guest: Guest,
    /// The node's public WireGuard key for guests.
    pub node_key: String,
    /// The node's address.
    pub node_addr: String,
    /// The UDP port for guests.
    pub port: u16,
}

/// The response to `POST image-copies/IMAGE`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageCopies {
    /// The host names of the managers that have a copy now.
    pub nodes: Vec<String>,
    /// Why other managers have none.
    pub warnings: Vec<String>,
}

/// The response to `POST /images/load?pause=1`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PausedUpload {
    /// Bytes. `None` if the daemon does not have the upload, or is Docker's.
    pub received: Option<u64>,
}

/// `GET volume-copies`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeCopies {
    /// The copies on all nodes.
    pub copies: Vec<VolumeCopy>,
    /// Why some copies have no size.
    pub warnings: Vec<String>,
}

/// `GET nodes/HOSTNAME/volumes`, which passes on that node's response to Docker's `GET /volumes`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeVolumes {
    /// In Docker's form.
    pub volumes: Vec<Value>,
}

/// The response to `POST current-volumes/VOLUME/use` and `start-empty`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChosenNode {
    /// The host name of the node with the current copy.
    pub node: String,
}

/// The response to `PUT volumes/VOLUME/archive`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestoredVolume {
    /// The volume that keeps the previous content. The key is required, but may be `null`.
    #[serde(deserialize_with = "Option::deserialize")]
    pub replaced: Option<String>,
}

/// `GET policy/suggestion/SERVICE`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PolicySuggestion {
    /// The labels.
    #[serde(flatten)]
    pub suggestion: Suggestion,
    /// The nodes that have not responded.
    pub missing: Vec<MissingNode>,
}

/// The response to `POST services/check`, if the cluster would accept the deployment.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AcceptedDeployment {
    /// By the services' full names.
    pub services: BTreeMap<String, Preview>,
    /// The connections that new policies would deny.
    pub cuts: Cuts,
    /// The messages of all previews.
    pub warnings: Vec<String>,
}

/// The response to `POST secrets/ID/preview` and `configs/ID/preview`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DependencyPreview {
    /// Whether the object has the content that was sent.
    pub same: bool,
}

/// `GET stacks/NAME/revisions`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct StackHistory {
    /// The retained revisions.
    #[serde(flatten)]
    pub history: History,
    /// What the stack's deployers may mount.
    pub grants: Vec<docker::Mount>,
}

/// `GET http/routes?conflicts=1`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostConflicts {
    /// Both sides of each conflict.
    pub conflicts: Vec<HostConflict>,
}

/// One side of a conflict about a host that several services ask for.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostConflict {
    /// The service that is told.
    pub service: String,
    /// The hostname.
    pub host: String,
    /// Whether the service gets no requests for the host.
    pub is_lost: bool,
    /// It begins with the service's name.
    pub message: String,
}

/// An entry of `POST http/certificates`: a certificate that another proxy has ordered.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportedCertificate {
    /// The resolver that renews it.
    pub resolver: String,
    /// In PEM.
    pub chain: String,
    /// In PEM.
    pub key: Zeroizing<String>,
}

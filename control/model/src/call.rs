//! The changes that users ask of the cluster.
use crate::{DependencyKind, DependencySpec, HttpCall, RegistryAuth, Rotations, docker};
use serde::{Deserialize, Serialize};

/// A user's change of the cluster. The API sends it, and the leader carries it out. Managers of
/// other versions use the same names and fields, so these must not change.
///
/// A new call needs a variant here, a route in `control/api/server/src/routes`, and an arm in three `match`
/// expressions: `forward.rs` and `forward/unconfirmed.rs` in `control/manager/leader/src/api`, and
/// `control/api/server/src/memory/swarm.rs` for the API's tests.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "method", content = "arguments", rename_all = "snake_case")]
pub enum ControlCall {
    /// Changes the cluster's settings, and replaces the tokens and keys that `rotate` names.
    UpdateSwarm {
        /// The version that the user has read.
        version: u64,
        /// The new settings.
        spec: Box<docker::SwarmSpec>,
        /// Secrets to replace.
        rotate: Rotations,
    },
    /// Changes a node's settings.
    UpdateNode {
        /// Id of the node.
        id: String,
        /// The version that the user has read.
        version: u64,
        /// The new settings.
        spec: docker::NodeSpec,
    },
    /// Removes a node.
    RemoveNode {
        /// Id of the node.
        id: String,
        /// Also if it is not down.
        force: bool,
    },
    /// Chooses the current copy of a local volume.
    ChooseVolume {
        /// Name of the volume.
        name: String,
        /// Id of the node whose copy counts from now on. `None`: an empty volume, on a node that
        /// has no copy.
        node: Option<String>,
    },
    /// Moves volumes, or removes their old copies.
    Volume(crate::VolumeCall),
    /// Lists the standby copies of volumes, or lets one take over.
    Standby(crate::standby::StandbyCall),
    /// Reads or changes the scheduled backups, or runs one.
    Backup(crate::backups::BackupCall),
    /// Reads or changes the receivers of alerts.
    Alert(crate::alerts::AlertCall),
    /// Reads or changes the floating addresses.
    Address(crate::floating::AddressCall),
    /// Takes, uses or releases a stack's lease.
    Stack(crate::stacks::StackCall),
    /// Adds or removes a token.
    Token(crate::access::TokenCall),
    /// Reads or changes the HTTP proxy.
    Http(HttpCall),
    /// Creates a service.
    CreateService {
        /// Its specification.
        #[serde(with = "crate::port_ranges::spec")]
        spec: Box<docker::ServiceSpec>,
        /// Credentials for its image.
        #[serde(default)]
        auth: RegistryAuth,
    },
    /// Replaces a service's specification.
    UpdateService {
        /// Id of the service.
        id: String,
        /// The version that the user has read.
        version: u64,
        /// The new specification.
        #[serde(with = "crate::port_ranges::spec")]
        spec: Box<docker::ServiceSpec>,
        /// Restore the previous specification instead.
        rollback: bool,
        /// The nodes have confirmed that the tasks already run the image of the new digest.
        #[serde(default)]
        runs_image: bool,
        /// Credentials for its image.
        #[serde(default)]
        auth: RegistryAuth,
    },
    /// Reads the id of the loaded image for each name, or `null`, as a JSON list.
    FindLoadedImages(Vec<crate::previews::ImageInUse>),
    /// Removes a service.
    RemoveService {
        /// Id of the service.
        id: String,
    },
    /// Creates an overlay network.
    CreateNetwork {
        /// Its name and options.
        request: Box<docker::NetworkCreateRequest>,
    },
    /// Opens a network to standalone containers, or closes it to further ones.
    SetAttachable {
        /// Id of the network.
        id: String,
        /// The new setting.
        attachable: bool,
    },
    /// Removes an overlay network that is not in use.
    RemoveNetwork {
        /// Id of the network.
        id: String,
    },
    /// Creates a secret or a config.
    CreateDependency {
        /// Which of them.
        kind: DependencyKind,
        /// Its name, labels and content.
        spec: Box<DependencySpec>,
    },
    /// Changes the labels of a secret or a config.
    UpdateDependency {
        /// Which of them.
        kind: DependencyKind,
        /// Id of the object.
        id: String,
        /// The version that the user has read.
        version: u64,
        /// The new labels.
        spec: Box<DependencySpec>,
    },
    /// Removes a secret or a config that no service refers to.
    RemoveDependency {
        /// Which of them.
        kind: DependencyKind,
        /// Id of the object.
        id: String,
    },
}

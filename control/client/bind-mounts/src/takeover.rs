//! What a client and a node tell each other while a stack takes over a Compose project. Every step
//! can be repeated.
use serde::{Deserialize, Serialize};
use shoal_files::FileIdentity;
use shoal_model::engines::{Engine, EngineReport};
use std::collections::{BTreeMap, BTreeSet};

/// One step on one node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Call {
    /// The stack's name.
    pub stack: String,
    /// What to do.
    pub step: Step,
}

/// The steps, in their order.
#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Returns an [`Inspection`], given the client's project directory. Changes nothing.
    Inspect(String),
    /// Gives the node an image, and returns a [`ProvidedImage`].
    Image(ImageOrder),
    /// Stops the project, and gives its data to the stack.
    Begin(Orders),
    /// The stack runs.
    Finish,
    /// Waits for the end of the stack's tasks, returns the data, and starts the project again.
    Undo,
}

/// What a node has.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Inspection {
    /// Its containers and volumes.
    pub report: EngineReport,
    /// What it has at the client's project directory.
    pub identity: Option<FileIdentity>,
    /// The orders of this stack's last takeover.
    pub orders: Option<Orders>,
    /// The project's volumes that were written after that takeover had copied them.
    pub diverged: BTreeSet<String>,
}

/// What a takeover adopts.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Orders {
    /// The project's name.
    pub project: String,
    /// Who runs it.
    pub engine: Engine,
    /// By their names in the stack.
    pub volumes: BTreeMap<String, VolumeOrder>,
    /// The host paths that stay in use, by their sources in the files.
    pub paths: BTreeMap<String, String>,
    /// The owner of each service's anonymous volumes, by the service's key.
    pub owners: BTreeMap<String, String>,
}

/// Where one of the stack's volumes comes from.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeOrder {
    /// The project's volume.
    pub source: String,
    /// How the stack gets its data.
    pub transfer: Transfer,
    /// The labels of a new volume.
    pub labels: BTreeMap<String, String>,
}

/// How a stack gets a volume's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transfer {
    /// It mounts the same volume.
    InPlace,
    /// It gets a copy, which outlasts `docker compose down -v` and Docker itself.
    Copy,
    /// Its own volume mounts the same device.
    Device,
}

/// An image that a service needs.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageOrder {
    /// Who runs the project.
    pub engine: Engine,
    /// Its name with a tag or digest, in the engine and in the stack.
    pub name: String,
    /// The id of a container whose image is meant, even if the tag has moved.
    pub container: Option<String>,
    /// Its name in the engine, if Compose has built and named it.
    pub built_as: Option<String>,
    /// Whether to prefer a registry's image to a copy.
    pub prefers_registry: bool,
    /// The header with the registry's credentials.
    pub login: Option<String>,
}

/// An image that the node now has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ProvidedImage {
    /// Its id.
    pub id: String,
    /// Its digest in a registry. `None` if it was built, loaded or copied.
    pub digest: Option<String>,
    /// The paths at which it declares volumes.
    pub volumes: BTreeSet<String>,
}

/// The result of a step that changes the project.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Done {
    /// What the user may not expect.
    pub warnings: Vec<String>,
}

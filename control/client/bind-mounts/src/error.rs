//! Why a stack's bind mounts cannot be deployed.
use crate::{NotCompared, Objections};

/// Nothing has changed in the cluster when one of these is returned.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum PlanError {
    #[error("{0}")]
    Stopped(Objections),
    #[error("cannot compare {path} with {volume}: {cause}")]
    NotCompared { path: String, volume: String, cause: NotCompared },
    #[error(
        "cannot send {path}: {cause}. Fix that, or put the path on a node and mount it by its \
         absolute path"
    )]
    Unsendable { path: String, cause: String },
    #[error(
        "bind source path does not exist: {path}. Create it, or set `bind.create_host_path: true`"
    )]
    Missing { path: String },
    #[error(
        "{path} has different content on {nodes}. Choose the right copy with \
         `shoal volume use {path} NODE`, and deploy again"
    )]
    SeveralCopies { path: String, nodes: String },
    #[error(
        "{path} is on {node}, which was removed from the cluster. Put the data on another node, run \
         `shoal volume use {path} NODE`, and deploy again"
    )]
    Stranded { path: String, node: String },
    #[error(
        "{path} had its data on {node}, but no longer exists there. Mount or restore it, or create \
         the directory to start empty"
    )]
    Vanished { path: String, node: String },
    #[error(
        "no node has all the data of {services} and satisfies the placement constraints: {places}. \
         Change the constraints, or bring the data together with `shoal volume move` or \
         `shoal volume use`"
    )]
    NoCommonNode { services: String, places: String },
    #[error(
        "no node satisfies the placement constraints of {services}, so there is no place for the \
         data. Change the constraints, or label a node"
    )]
    NoSuitableNode { services: String },
    #[error(
        "a part of {path} is on a host, and another part is in the volume {volume}. Mount the parts \
         separately"
    )]
    Mixed { path: String, volume: String },
    #[error(
        "cannot tell whether {path} is on {node}, which is down or does not respond. Deploy again \
         when that node is ready"
    )]
    SilentManager { path: String, node: String },
    #[error("{path} is too long for the name of a volume. Use a named volume for it")]
    TooLong { path: String },
    #[error(
        "this stack's bind mounts need Shoal's own API. Connect to a manager without a socket proxy"
    )]
    NoSurvey,
}

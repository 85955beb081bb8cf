//! The API server's view of this node's overlay. The daemon implements it on top of its agent.
use shoal_common::boxed;
use shoal_model::{ControlError, Overlay};

/// A node's overlay, as the API uses it. Errors have the text that users read.
#[boxed]
pub trait Tunnel: Send + Sync + 'static {
    /// Returns the state of the paths to the other nodes; takes a second. With `probe` the paths
    /// are probed and their problems named, which takes some seconds.
    async fn overlay(&self, probe: bool) -> Result<Overlay, ControlError>;

    /// Lets all nodes probe their paths at the same time. A node that cannot has an
    /// [`Overlay::error`].
    async fn all_overlays(&self) -> Result<Vec<Overlay>, ControlError>;
}

//! Images of other nodes.
use shoal_common::boxed;
use shoal_images::{ImageError, Reference};

/// Fetches images from the cluster's nodes, and from no registry.
#[boxed]
pub trait ImageSource: Send + Sync + 'static {
    /// Fetches the image with this id, or else the one that a manager has under this name. Returns
    /// whether a node had it.
    async fn fetch(&self, name: Reference, id: Option<String>) -> Result<bool, ImageError>;
}

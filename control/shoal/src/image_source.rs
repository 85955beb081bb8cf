//! The API's way to the images of other nodes.
use shoal_api::ImageSource;
use shoal_common::boxed;
use shoal_image_sharing::{Exchange, ProvideError, Wanted};
use shoal_images::{ImageError, Reference};
use std::{future::ready, sync::Arc};

pub(crate) struct OtherNodes(pub(crate) Arc<Exchange>);

#[boxed]
impl ImageSource for OtherNodes {
    async fn fetch(&self, name: Reference, image: Option<String>) -> Result<bool, ImageError> {
        match self.0.provide(&Wanted { name, image }, ready(Err(()))).await {
            Ok(()) => Ok(true),
            Err(ProvideError::Pull(())) => Ok(false),
            Err(ProvideError::Store(error)) => Err(error),
        }
    }
}

//! Sends archives of images to a daemon.

use super::messages::{self, Shown};
use crate::{client::Client, error::CliResult};
use bytes::Bytes;
use futures_util::Stream;
use hyper::Method;
use std::io;

/// Loads an archive, as `load` does, without showing its progress.
pub(crate) async fn load(
    client: &Client,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> CliResult<()> {
    let answer = client.upload(Method::POST, "/images/load?quiet=1", chunks).await?;
    messages::show(answer, Shown::Nowhere).await
}

/// An image's name with a tag, as lists of images have it, or with the digest that it has.
pub(crate) fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or_default();
    if name.contains(':') { image.to_owned() } else { format!("{image}:latest") }
}

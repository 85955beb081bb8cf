//! Pushes images to registries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::{Method, header};
use serde_json::{Value, json};
use shoal_common::{Backoff, boxed, short_id};
use shoal_images::{Blob, ImageError, ImageStore, Reference};
use tokio::time::sleep;

use crate::credentials::Credentials;
use crate::documents::{DOCKER_CONFIG, DOCKER_LAYER, DOCKER_MANIFEST};
use crate::error::RegistryError;
use crate::manifest::digest_of;
use crate::progress::{Progress, Step};
use crate::pull::blocking;
use crate::registries::{Registries, invalid_host, try_next};
use crate::session::Session;
use crate::upload;

/// Number of a layer's known blobs that a registry is asked for.
const MAX_CHECKS: usize = 3;
/// Number of other repositories from which layers are mounted in one push.
const MAX_SOURCES: usize = 8;
/// Number of times that a layer is sent before the push fails.
const ATTEMPTS: u32 = 5;
/// Wait before the second attempt. It doubles before each further one.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// An image to push.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PushRequest {
    /// The image's name. Without a tag, all tagged images of its repository.
    pub image: Reference,
    /// Credentials for the registry.
    pub credentials: Credentials,
}

/// An image that was pushed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pushed {
    /// Its tag.
    pub tag: String,
    /// Digest of its manifest.
    pub digest: String,
    /// Size of its manifest in bytes.
    pub size: usize,
}

/// Pushes images of a store.
#[derive(Clone, Debug)]
pub struct Pusher {
    registries: Registries,
    images: Arc<ImageStore>,
}

/// A stored image with the name under which it is pushed.
struct Stored {
    name: Reference,
    id: String,
    config_json: Vec<u8>,
    /// Digests of its uncompressed layers, bottom first.
    layers: Vec<String>,
}

impl Pusher {
    /// A pusher for a node.
    pub fn new(registries: Registries, images: Arc<ImageStore>) -> Pusher {
        Pusher { registries, images }
    }

    /// Pushes an image, or all images of a repository one after the other. Dropping the future
    /// cancels the push. Layers that were sent completely remain at the registry.
    ///
    /// # Errors
    /// Why the image, or the first of several, could not be pushed.
    #[boxed]
    pub async fn push(
        &self,
        request: &PushRequest,
        progress: Progress<'_>,
    ) -> Result<Vec<Pushed>, RegistryError> {
        let PushRequest { image, credentials } = request;
        progress(Step::text(format!("The push refers to repository [{}]", image.repository)));
        let (images, sources) = self.find(image).await?;
        let mut last = None;
        for session in self.registries.push_sessions(image, credentials, &sources).await? {
            match self.push_all(&session, &images, progress).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result,
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    /// The images that a name stands for, and other repositories at its registry that have some of
    /// their layers.
    async fn find(&self, name: &Reference) -> Result<(Vec<Stored>, Vec<String>), RegistryError> {
        if name.digest.is_some() {
            return Err(RegistryError::PushByDigest);
        }
        let tags = self.images.tags(name);
        if tags.is_empty() {
            let repository = Reference { tag: None, ..name.clone() };
            return Err(match name.tag.is_none() || self.images.tags(&repository).is_empty() {
                true => RegistryError::NoSuchRepository { repository: repository.familiar() },
                false => RegistryError::NoSuchTag { image: name.familiar() },
            });
        }
        let (store, name) = (self.images.clone(), name.clone());
        blocking(move || {
            let mut images = Vec::new();
            for (name, id) in tags {
                let (layers, config_json) = (store.resolve(&id)?.layers, store.configuration(&id)?);
                images.push(Stored { name, id, config_json, layers });
            }
            let layers: BTreeSet<&String> = images.iter().flat_map(|image| &image.layers).collect();
            let blobs = layers.into_iter().flat_map(|layer| store.blobs(layer));
            let sources = blobs.filter_map(|blob| source(&blob, &name).map(str::to_owned));
            let sources: BTreeSet<String> = sources.collect();
            Ok((images, sources.into_iter().take(MAX_SOURCES).collect()))
        })
        .await
    }

    async fn push_all(
        &self,
        session: &Session,
        images: &[Stored],
        progress: Progress<'_>,
    ) -> Result<Vec<Pushed>, RegistryError> {
        let mut sent: BTreeMap<String, Blob> = BTreeMap::new();
        let mut pushed = Vec::new();
        for image in images {
            let missing = image.layers.iter().filter(|layer| !sent.contains_key(*layer));
            let missing: BTreeSet<String> = missing.cloned().collect();
            for layer in &missing {
                progress(Step::of(short_id(layer), "Preparing"));
            }
            let coming =
                missing.into_iter().map(|layer| self.layer(session, &image.name, layer, progress));
            let uploads = self.registries.config().uploads;
            let coming = stream::iter(coming).buffer_unordered(uploads.max(1));
            let done: Vec<(String, Blob)> = coming.try_collect().await?;
            sent.extend(done);
            upload::small(session, image.config_json.clone()).await?;
            pushed.push(self.manifest(session, image, &sent, progress).await?);
        }
        Ok(pushed)
    }

    /// Sends a layer, unless the registry has it. Returns it with its blob.
    async fn layer(
        &self,
        session: &Session,
        name: &Reference,
        diff_id: String,
        progress: Progress<'_>,
    ) -> Result<(String, Blob), RegistryError> {
        let id = short_id(&diff_id);
        let (images, layer) = (self.images.clone(), diff_id.clone());
        let known = blocking(move || Ok(images.blobs(&layer))).await?;
        let mut checked = BTreeSet::new();
        for blob in &known {
            if checked.len() < MAX_CHECKS
                && checked.insert(&blob.digest)
                && upload::exists(session, &blob.digest).await?
            {
                progress(Step::of(id, "Layer already exists"));
                return self.sent(name, diff_id, blob.digest.clone(), blob.size).await;
            }
        }
        let mut at = None;
        let elsewhere = known.iter().find_map(|blob| Some((blob, source(blob, name)?)));
        if let Some((blob, from)) = elsewhere {
            match upload::mount(session, &blob.digest, from).await {
                Ok(None) => {
                    progress(Step::of(id, format!("Mounted from {from}")));
                    return self.sent(name, diff_id, blob.digest.clone(), blob.size).await;
                }
                Ok(begun) => at = begun,
                Err(e) if e.is_of_connection() => return Err(e),
                // The user may not read the other repository.
                Err(_) => {}
            }
        }
        let mut failures = 0;
        let mut backoff = Backoff::unlimited(FIRST_WAIT);
        loop {
            let begun = match at.take() {
                Some(url) => Ok(url),
                None => upload::begin(session).await,
            };
            let failure = match begun {
                Ok(url) => {
                    let images = self.images.clone();
                    match upload::layer(session, url, images, &diff_id, id, progress).await {
                        Ok((digest, size)) => {
                            progress(Step::of(id, "Pushed"));
                            return self.sent(name, diff_id, digest, size).await;
                        }
                        Err(e) => e,
                    }
                }
                // Another address of the registry may work.
                Err(e) if failures == 0 => return Err(e),
                Err(e) => e,
            };
            failures += 1;
            let temporary =
                matches!(failure, RegistryError::Unreachable { .. } | RegistryError::Server { .. });
            if !temporary || failures == ATTEMPTS {
                return Err(failure);
            }
            tracing::info!(layer = diff_id, %failure, "the upload of a layer failed; repeating it");
            let wait = backoff.advance();
            progress(Step::of(id, format!("Retrying in {} seconds", wait.as_secs())));
            sleep(wait).await;
        }
    }

    /// Remembers that the repository has a layer.
    async fn sent(
        &self,
        name: &Reference,
        diff_id: String,
        digest: String,
        size: u64,
    ) -> Result<(String, Blob), RegistryError> {
        let blob = Blob { digest, size, repository: name.repository.clone() };
        let (images, layer, known) = (self.images.clone(), diff_id.clone(), blob.clone());
        // If it cannot be written, the next push sends the layer again.
        let _ = blocking(move || images.add_blob(&layer, known)).await;
        Ok((diff_id, blob))
    }

    /// Sends the manifest of an image whose blobs the registry has.
    async fn manifest(
        &self,
        session: &Session,
        image: &Stored,
        blobs: &BTreeMap<String, Blob>,
        progress: Progress<'_>,
    ) -> Result<Pushed, RegistryError> {
        let layers = image.layers.iter().filter_map(|layer| blobs.get(layer));
        let layers = layers.map(|blob| descriptor(DOCKER_LAYER, &blob.digest, blob.size));
        let size = image.config_json.len() as u64;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": DOCKER_MANIFEST,
            "config": descriptor(DOCKER_CONFIG, &image.id, size),
            "layers": layers.collect::<Vec<_>>(),
        });
        let manifest = manifest.to_string();
        let (digest, size) = (digest_of(manifest.as_bytes()), manifest.len());
        let tag = image.name.tag.clone().unwrap_or_default();
        let kind = header::HeaderValue::from_static(DOCKER_MANIFEST);
        let kind = [(header::CONTENT_TYPE, kind)].into_iter().collect();
        let body = Bytes::from(manifest.clone());
        session.send(Method::PUT, &format!("manifests/{tag}"), &kind, &body).await?;
        progress(Step::text(format!("{tag}: digest: {digest} size: {size}")));
        let (images, name, id) = (self.images.clone(), image.name.clone(), image.id.clone());
        let pushed = Pushed { tag, digest: digest.clone(), size };
        let work = move || {
            // Other nodes that fetch the image by its digest verify it with the manifest.
            images.keep_manifests(&digest, json!([manifest]).to_string().as_bytes())?;
            match images.add_digest(&id, &name, &digest) {
                // It was removed meanwhile.
                Err(ImageError::NotFound { .. }) => {}
                added => added?,
            }
            images.publish("push", &name.familiar(), name.familiar_repository());
            Ok(())
        };
        blocking(work).await?;
        Ok(pushed)
    }
}

fn descriptor(kind: &str, digest: &str, size: u64) -> Value {
    json!({ "mediaType": kind, "digest": digest, "size": size })
}

/// The repository that has a blob, by its name at the registry, if it is another one of the
/// registry that `name` is pushed to.
fn source<'b>(blob: &'b Blob, name: &Reference) -> Option<&'b str> {
    let (registry, path) = blob.repository.split_once('/')?;
    (registry == name.registry() && path != name.path()).then_some(path)
}

//! Pulls images into the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_common::{boxed, short_id, spawn_blocking, transfers::Amount};
use shoal_images::{
    Blob, Cancel, ImageError, ImageStore, Intake, NewImage, Reference, in_own_thread,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::blob::{self, OnOutage, Retries};
use crate::config::RegistryConfig;
use crate::credentials::Credentials;
use crate::documents::Descriptor;
use crate::error::RegistryError;
use crate::flights::Flights;
use crate::manifest::{self, Found, digest_of};
use crate::platform::Platform;
use crate::progress::{Progress, Step};
use crate::registries::{Registries, invalid_host, try_next};
use crate::session::Session;

/// Maximum number of images that are pulled at once.
const PULLS: usize = 8;

/// An image to pull.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PullRequest {
    /// The image. Without tag and digest, all tagged images of its repository.
    pub image: Reference,
    /// The platform; this host's if none is given.
    pub platform: Option<Platform>,
    /// Credentials for the registry.
    pub credentials: Credentials,
}

/// Result of a pull.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pulled {
    /// The image's id.
    pub id: String,
    /// Digest of the manifest or index that the name refers to.
    pub digest: String,
    /// Whether the image was not stored before.
    pub newer: bool,
}

/// Result of the last request for an image, for callers that made the same request meanwhile.
type Last<T> = Option<(Instant, Result<T, RegistryError>)>;
type NodeIntake = Intake<Arc<ImageStore>>;

/// Pulls images into a store. An image that several callers request at the same time is pulled
/// once, and so is a layer that several images share.
#[derive(Debug)]
pub struct Puller {
    registries: Registries,
    images: Arc<ImageStore>,
    pulls: Flights<PullRequest, Last<Pulled>>,
    /// Questions to a registry whether a stored image is up to date.
    checks: Flights<PullRequest, Last<bool>>,
    layers: Flights<String, ()>,
    slots: Semaphore,
}

impl Puller {
    /// A puller for a node.
    pub fn new(config: RegistryConfig, images: Arc<ImageStore>) -> Puller {
        let registries = Registries::new(config);
        let (pulls, checks, layers) = Default::default();
        Puller { registries, images, pulls, checks, layers, slots: Semaphore::new(PULLS) }
    }

    /// The client for registries.
    pub fn registries(&self) -> &Registries {
        &self.registries
    }

    /// Pulls an image, or all images of a repository one after the other; then it returns the last
    /// one. Dropping the future cancels the pull and removes incomplete layers. The image can be
    /// used at once. It survives a power cut when [`Self::sync`] has returned.
    ///
    /// # Errors
    /// Why the image, or the first of several, could not be pulled.
    #[boxed]
    pub async fn pull(
        &self,
        request: &PullRequest,
        progress: Progress<'_>,
    ) -> Result<Pulled, RegistryError> {
        let image = &request.image;
        if image.tag.is_some() || image.digest.is_some() {
            return self.pull_one(request, OnOutage::Wait, progress).await;
        }
        let mut last = Err(RegistryError::NotFound { image: image.familiar() });
        for tag in self.registries.tags(image, &request.credentials).await? {
            let image = Reference::parse(&format!("{}:{tag}", image.repository))?;
            last = Ok(self
                .pull_one(&PullRequest { image, ..request.clone() }, OnOutage::Wait, progress)
                .await?);
        }
        last
    }

    /// Pulls the image of a stored tag if the registry uses the tag for another image now. The
    /// registry must answer that question within `limit`. The pull has only the time limits of
    /// [`Self::pull`].
    ///
    /// # Errors
    /// Why the registry did not answer, or the image could not be pulled. The stored image remains.
    #[boxed]
    pub async fn update(
        &self,
        request: &PullRequest,
        limit: Duration,
    ) -> Result<(), RegistryError> {
        let current = once(&self.checks, request, self.is_current(request));
        let current = timeout(limit, current).await.map_err(|_| {
            let registry = request.image.registry().to_owned();
            let reason = format!("it did not respond within {} s", limit.as_secs());
            RegistryError::Unreachable { registry, reason }
        })??;
        if !current {
            // The stored image will do if the registry goes away.
            self.pull_one(request, OnOutage::Fail, &|_| {}).await?;
        }
        Ok(())
    }

    /// Whether the registry still uses the name for the stored image.
    async fn is_current(&self, request: &PullRequest) -> Result<bool, RegistryError> {
        let PullRequest { image, platform, credentials } = request;
        let mut last = None;
        for session in self.registries.sessions(image, credentials).await? {
            match self.up_to_date(&session, image, platform.as_ref()).await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result.map(|same| same.is_some()),
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    /// Waits until the pulled images survive a power cut.
    ///
    /// # Errors
    /// If the disk returns an error.
    #[boxed]
    pub async fn sync(&self) -> Result<(), RegistryError> {
        let images = self.images.clone();
        blocking(move || images.sync()).await
    }

    async fn pull_one(
        &self,
        request: &PullRequest,
        on_outage: OnOutage,
        progress: Progress<'_>,
    ) -> Result<Pulled, RegistryError> {
        let image = &request.image;
        let result = once(&self.pulls, request, self.pull_now(request, on_outage, progress)).await;
        if let Ok(pulled) = &result {
            let (images, name) = (self.images.clone(), image.clone());
            let publish = move || {
                images.publish("pull", &name.familiar(), name.familiar_repository());
                Ok(())
            };
            blocking(publish).await?;
            progress(Step::text(format!("Digest: {}", pulled.digest)));
            let what = if pulled.newer { "Downloaded newer image" } else { "Image is up to date" };
            progress(Step::text(format!("Status: {what} for {}", image.familiar())));
        }
        result
    }

    async fn pull_now(
        &self,
        request: &PullRequest,
        on_outage: OnOutage,
        progress: Progress<'_>,
    ) -> Result<Pulled, RegistryError> {
        let PullRequest { image, platform, credentials } = request;
        // The semaphore is never closed.
        let _slot = self.slots.acquire().await;
        let intake = Arc::new(Intake::new(self.images.clone(), Cancel::default()));
        let mut last = None;
        for session in self.registries.sessions(image, credentials).await? {
            // The registry itself follows a mirror.
            let on_outage = if session.endpoint.mirror { OnOutage::Fail } else { on_outage };
            let pulled =
                self.pull_from(&session, image, platform.as_ref(), &intake, on_outage, progress);
            match pulled.await {
                Err(e) if try_next(&session, &e) => last = Some(e),
                result => return result,
            }
        }
        Err(last.unwrap_or_else(|| invalid_host(image.registry())))
    }

    async fn pull_from(
        &self,
        session: &Session,
        image: &Reference,
        platform: Option<&Platform>,
        intake: &Arc<NodeIntake>,
        on_outage: OnOutage,
        progress: Progress<'_>,
    ) -> Result<Pulled, RegistryError> {
        // No progress is shown before the image is known to exist.
        let begins = || {
            let by = image.digest.as_deref().or(image.tag.as_deref()).unwrap_or_default();
            let text = format!("Pulling from {}", image.path());
            progress(Step { id: Some(by.to_owned()), ..Step::text(text) });
        };
        if let Some(pulled) = self.up_to_date(session, image, platform).await? {
            begins();
            return Ok(pulled);
        }
        let Found { digest, config_json, manifests, layers } =
            manifest::find(session, image, platform).await?;
        begins();
        // As in Docker, no layers are shown of an image that is stored already, under another name.
        let (images, id) = (self.images.clone(), digest_of(&config_json));
        let is_stored = blocking(move || Ok(images.resolve(&id).is_ok())).await?;
        let progress: Progress<'_> = if is_stored { &|_| {} } else { progress };
        for (layer, _) in &layers {
            let amount = Amount { done: 0, total: layer.size.max(0).cast_unsigned() };
            progress(Step::of(short_id(&layer.digest), "Pulling fs layer").downloaded(amount));
        }
        let blobs: Vec<(String, Blob)> = layers
            .iter()
            .filter(|(layer, _)| layer.media_type.ends_with("gzip"))
            .map(|(layer, diff_id)| (diff_id.clone(), blob_of(layer, image)))
            .collect();
        let downloads = self.registries.config().downloads;
        let retries = Retries::new(self.registries.config().download_attempts, on_outage);
        let coming = layers.into_iter().map(|(layer, diff_id)| {
            self.layer(session, layer, diff_id, intake.clone(), &retries, progress)
        });
        stream::iter(coming).buffer_unordered(downloads.max(1)).try_collect::<()>().await?;
        // A pull by digest sets no tag, as in Docker.
        let tag = image.tag.clone().filter(|_| image.digest.is_none());
        let name = Reference { tag, digest: None, ..image.clone() };
        let manifest = Some(digest.clone());
        let new = NewImage { config_json, names: vec![name], manifest, pulled: true };
        let (images, intake, image) = (self.images.clone(), intake.clone(), image.familiar());
        let work = move || {
            let before = images.resolve(&image).ok().map(|before| before.id);
            // Other nodes that fetch the image from this one verify it with the manifests.
            images.keep_manifests(&digest, &serde_json::to_vec(&manifests).unwrap_or_default())?;
            let id = intake.finish_early(vec![new])?.swap_remove(0).id;
            for (diff_id, blob) in blobs {
                // If it cannot be written, a push of this layer sends it again.
                let _ = images.add_blob(&diff_id, blob);
            }
            let newer = before.is_none_or(|before| before != id);
            Ok(Pulled { id, digest, newer })
        };
        blocking(work).await
    }

    /// Requests only a digest if the image may be stored already. Registries do not count that as a
    /// pull.
    async fn up_to_date(
        &self,
        session: &Session,
        image: &Reference,
        platform: Option<&Platform>,
    ) -> Result<Option<Pulled>, RegistryError> {
        let (images, name) = (self.images.clone(), image.clone());
        let known = blocking(move || match images.resolve(&name.familiar()) {
            Ok(known) if name.digest.is_some() || images.is_pulled(&name) => Ok(Some(known)),
            Ok(_) | Err(ImageError::NotFound { .. }) => Ok(None),
            Err(e) => Err(e),
        });
        let host = Platform::host();
        let same_platform = |known: &shoal_images::Image| {
            platform.unwrap_or(&host) == &Platform::of_image(&known.config_json)
        };
        let Some(known) = known.await?.filter(same_platform) else { return Ok(None) };
        let Some(digest) = manifest::digest(session, image).await? else { return Ok(None) };
        let pinned = format!("{}@{digest}", image.familiar_repository());
        let same = known.repo_digests.contains(&pinned);
        Ok(same.then_some(Pulled { id: known.id, digest, newer: false }))
    }

    async fn layer(
        &self,
        session: &Session,
        descriptor: Descriptor,
        diff_id: String,
        intake: Arc<NodeIntake>,
        retries: &Retries,
        progress: Progress<'_>,
    ) -> Result<(), RegistryError> {
        let id = short_id(&descriptor.digest).to_owned();
        let flight = self.layers.of(diff_id.clone());
        let _only_one = flight.lock().await;
        let (looking, wanted) = (intake.clone(), diff_id.clone());
        if blocking(move || looking.has_layer(&wanted)).await?.is_some() {
            progress(Step::of(&id, "Already exists").downloaded(Amount::default()));
            return Ok(());
        }
        let (fetch, incoming) = blob::channel(&descriptor);
        let damaged = incoming.damaged();
        let what = format!("layer {}", descriptor.digest);
        let unpack = in_own_thread(move || intake.add_layer(&diff_id, incoming, &what));
        let (fetched, unpacked) = tokio::join!(fetch.run(session, retries, &id, progress), unpack);
        fetched?;
        let content = |reason: &str| RegistryError::Content {
            registry: session.endpoint.registry.clone(),
            what: format!("layer {}", descriptor.digest),
            reason: format!("{reason}: pull again; if that fails too, push the image again"),
        };
        if damaged.load(Ordering::Relaxed) {
            return Err(content(
                "filesystem layer verification failed: its content has a different digest",
            ));
        }
        unpacked.map_err(RegistryError::from).map_err(|e| match &e {
            RegistryError::Image(e) => match &**e {
                ImageError::Corrupt { reason, .. } => content(reason),
                _ => RegistryError::Image(e.clone()),
            },
            _ => e,
        })?;
        progress(Step::of(&id, "Pull complete"));
        Ok(())
    }
}

fn blob_of(layer: &Descriptor, image: &Reference) -> Blob {
    let size = u64::try_from(layer.size).unwrap_or(0);
    Blob { digest: layer.digest.clone(), size, repository: image.repository.clone() }
}

/// Does the work for a request, or returns the result of a caller that has done the same since this
/// call began.
async fn once<T: Clone>(
    flights: &Flights<PullRequest, Last<T>>,
    request: &PullRequest,
    work: impl Future<Output = Result<T, RegistryError>>,
) -> Result<T, RegistryError> {
    let requested_at = Instant::now();
    let flight = flights.of(request.clone());
    let mut last = flight.lock().await;
    if let Some((ended, result)) = &*last
        && *ended >= requested_at
    {
        return result.clone();
    }
    let result = work.await;
    *last = Some((Instant::now(), result.clone()));
    result
}

/// Runs work on the store on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, RegistryError> {
    match spawn_blocking(work).await {
        Ok(result) => Ok(result?),
        Err(e) => match e.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(ImageError::Cancelled.into()),
        },
    }
}

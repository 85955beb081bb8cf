//! Provides the images of tasks. An image comes from the local store, else from another node, else
//! from the registry.
mod fetches;

use crate::failure::Failure;
use fetches::{Aborted, FetchMeter, Fetches};
use parking_lot::Mutex;
use shoal_common::{boxed, spawn_blocking, transfers::Transferred};
use shoal_image_sharing::{Exchange, ProvideError, Wanted};
use shoal_images::{Image, ImageError, ImageStore, Reference};
use shoal_model::{AssignedTask, Content, FailureCause};
use shoal_registry::{Credentials, Platform, PullRequest, Puller, RegistryError, Tally};
use std::{path::Path, sync::Arc, time::Duration};

/// Timeout for a registry's answer whether a local tag has moved. An unreachable registry must not
/// keep tasks from starting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Where the kernel lists emulators for other architectures.
const EMULATORS: &str = "/proc/sys/fs/binfmt_misc";

/// Images of this node's tasks.
#[derive(Clone)]
pub(crate) struct Images {
    pub(crate) store: Arc<ImageStore>,
    pub(crate) puller: Arc<Puller>,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) fetches: Arc<Fetches>,
}

/// The state of a task's image in the local store.
enum LocalImage {
    /// The exact image is in the store.
    Exact(Box<Image>),
    /// The tag was pulled earlier. The registry may have moved it since.
    Tag(Reference),
    /// The image must be fetched.
    Missing(Reference),
}

impl Images {
    /// Makes a task's image available. Returns the name or id with which to create the container.
    /// `auth` waits until the registry credentials of the service have arrived. An error rejects
    /// the task.
    pub(crate) async fn provide(
        &self,
        assigned: &AssignedTask,
        auth: impl Future<Output = Option<Content>> + Send + 'static,
    ) -> Result<String, Failure> {
        let container = assigned.task.spec.container_spec.as_ref();
        let name = container.and_then(|spec| spec.image.clone()).unwrap_or_default();
        let image_id = assigned.image_id.as_deref();
        let image = match self.look_up(&name, image_id).await? {
            LocalImage::Exact(image) => *image,
            LocalImage::Tag(reference) => {
                match self.update(reference, auth.await).await {
                    Ok(()) => self.sync_behind(),
                    Err(error) => tracing::warn!(
                        image = name,
                        %error,
                        "cannot get a newer image from the registry: using the local one"
                    ),
                }
                self.find(&name).await?
            }
            LocalImage::Missing(reference) => {
                let provided = self.fetch(reference, image_id, auth).await;
                let provided = provided.map_err(|aborted| aborted.to_string())?;
                provided.map_err(|error| not_provided(&name, &error))?;
                match self.find(image_id.unwrap_or(&name)).await {
                    // No node has the image with this id any more. The name may refer to a newer
                    // image.
                    Err(_) if image_id.is_some() => self.find(&name).await?,
                    found => found?,
                }
            }
        };
        check_platform(&name, &image)?;
        // On this node the name may refer to another image. Then the container is created by id.
        let named = self.find(&name).await.is_ok_and(|named| named.id == image.id);
        Ok(if named { name } else { image.id })
    }

    /// Fetches a missing image, once for all tasks that wait for it.
    async fn fetch(
        &self,
        name: Reference,
        image_id: Option<&str>,
        auth: impl Future<Output = Option<Content>> + Send + 'static,
    ) -> Result<Result<(), ProvideError<RegistryError>>, Aborted> {
        let wanted = Wanted { name, image: image_id.map(str::to_owned) };
        let fetch = |meter: Arc<FetchMeter>| {
            let images = self.clone();
            let wanted = wanted.clone();
            boxed(async move {
                let pull = async { images.pull(wanted.name.clone(), auth.await, &meter).await };
                let progress = |amount| meter.record(amount);
                images.exchange.provide_with_progress(&wanted, pull, &progress).await?;
                images.sync_behind();
                Ok(())
            })
        };
        self.fetches.run(&wanted, fetch).await
    }

    /// How far the transfer of a task's missing image is, while there is one.
    pub(crate) fn progress(&self, assigned: &AssignedTask) -> Option<Transferred> {
        let name = assigned.task.spec.container_spec.as_ref()?.image.as_deref()?;
        let wanted =
            Wanted { name: Reference::parse(name).ok()?, image: assigned.image_id.clone() };
        self.fetches.progress(&wanted)
    }

    /// Flushes new images to the disk in the background, while their tasks are being started.
    pub(crate) fn sync_behind(&self) {
        let store = Arc::clone(&self.store);
        spawn_blocking(move || {
            if let Err(error) = store.sync() {
                tracing::warn!(
                    %error,
                    "cannot write new images to the disk: a power cut would remove them"
                );
            }
        });
    }

    async fn look_up(&self, name: &str, image_id: Option<&str>) -> Result<LocalImage, String> {
        if let Some(id) = image_id {
            return match (self.find(id).await, Reference::parse(name)) {
                (Ok(image), _) => Ok(LocalImage::Exact(Box::new(image))),
                (Err(_), name) => name.map(LocalImage::Missing).map_err(|e| e.to_string()),
            };
        }
        let (store, name) = (Arc::clone(&self.store), name.to_owned());
        let look = move || match (store.resolve(&name), Reference::parse(&name)) {
            (Ok(_), Ok(reference)) if reference.digest.is_none() && store.is_pulled(&reference) => {
                Ok(LocalImage::Tag(reference))
            }
            (Ok(image), _) => Ok(LocalImage::Exact(Box::new(image))),
            (Err(ImageError::NotFound { .. }), Ok(reference)) => Ok(LocalImage::Missing(reference)),
            (Err(ImageError::NotFound { .. }), Err(e)) | (Err(e), _) => Err(e.to_string()),
        };
        spawn_blocking(look).await.map_err(|e| e.to_string())?
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Image, Failure> {
        let (store, name) = (Arc::clone(&self.store), name.to_owned());
        let found = spawn_blocking(move || store.resolve(&name)).await;
        found.map_err(|e| e.to_string())?.map_err(|error| match error {
            ImageError::NotFound { .. } => {
                Failure::new(FailureCause::ImageMissing, error.to_string())
            }
            _ => error.to_string().into(),
        })
    }

    async fn pull(
        &self,
        image: Reference,
        auth: Option<Content>,
        meter: &FetchMeter,
    ) -> Result<(), RegistryError> {
        let request = pull_request(image, auth.as_ref())?;
        let tally = Mutex::new(Tally::default());
        let progress = |step| {
            if let Some(amount) = tally.lock().add(step) {
                meter.record(amount);
            }
        };
        self.puller.pull(&request, &progress).await.map(drop)
    }

    /// Pulls the image of a local tag if the registry has moved the tag.
    async fn update(&self, image: Reference, auth: Option<Content>) -> Result<(), RegistryError> {
        let request = pull_request(image, auth.as_ref())?;
        self.puller.update(&request, CHECK_TIMEOUT).await
    }
}

fn pull_request(image: Reference, auth: Option<&Content>) -> Result<PullRequest, RegistryError> {
    let credentials = match auth {
        Some(auth) => Credentials::decode(std::str::from_utf8(auth.bytes()).unwrap_or("?")),
        None => Ok(Credentials::default()),
    };
    let credentials = credentials.map_err(|reason| {
        let registry = image.registry().to_owned();
        RegistryError::Unauthorized { registry, reason }
    })?;
    Ok(PullRequest { image, platform: None, credentials })
}

/// The task's error if its image is missing and cannot be provided.
fn not_provided(name: &str, error: &ProvideError<RegistryError>) -> Failure {
    let text = match error {
        // The image exists, but this node has no room for it or its disk fails.
        ProvideError::Store(_) | ProvideError::Pull(RegistryError::Image(_)) => {
            let text = format!("cannot store image {name}: {error}");
            return Failure::new(FailureCause::ImageNotStored, text);
        }
        // A worker's tags do not count for other nodes.
        ProvideError::Pull(
            RegistryError::NotFound { .. }
            | RegistryError::Denied { .. }
            | RegistryError::Unreachable { .. },
        ) => format!(
            "No such image: {name}: {error}; if the image was loaded on a worker, load it on a manager \
             or push it to a registry"
        ),
        ProvideError::Pull(_) => format!("No such image: {name}: {error}"),
    };
    Failure::new(FailureCause::ImageMissing, text)
}

/// Checks that this host can run the image. An image for another architecture needs an emulator.
fn check_platform(name: &str, image: &Image) -> Result<(), String> {
    let (host, is) = (Platform::host(), Platform::of_image(&image.config_json));
    let emulator = match is.architecture.as_str() {
        "arm64" => "qemu-aarch64",
        "amd64" => "qemu-x86_64",
        "386" => "qemu-i386",
        other => &format!("qemu-{other}"),
    };
    if host.takes(&is) || Path::new(EMULATORS).join(emulator).exists() {
        return Ok(());
    }
    Err(format!(
        "image {name} is for {is}, and this node is {host}: use an image for this platform, or place the \
         service on nodes of the other by a constraint on node.platform.arch"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_not_reported_as_a_missing_image() {
        let full = || ImageError::DiskFull { what: "layer sha256:1".to_owned() };
        for error in [ProvideError::Store(full()), ProvideError::Pull(RegistryError::from(full()))]
        {
            let Failure { cause, text: error } = not_provided("app:1", &error);
            assert_eq!(cause, FailureCause::ImageNotStored);
            let begin = "cannot store image app:1: not enough space on the disk for layer sha256:1";
            assert!(error.starts_with(begin), "{error}");
        }
    }

    #[test]
    fn a_missing_image_comes_with_the_ways_to_provide_it() {
        let refusal =
            RegistryError::Denied { repository: "app".to_owned(), reason: "no".to_owned() };
        let Failure { cause, text: error } = not_provided("app:1", &ProvideError::Pull(refusal));
        assert_eq!(cause, FailureCause::ImageMissing);
        assert!(error.starts_with("No such image: app:1: pull access denied for app"), "{error}");
        assert!(error.ends_with("load it on a manager or push it to a registry"), "{error}");
    }
}

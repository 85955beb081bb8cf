//! Brings a project's files to a task: as a read-only image, in place, or merged into a volume.
use super::{Order, RunnerContext, Stop, host_paths::LOOK_TIMEOUT, stop_requested};
use crate::failure::Failure;
use anyhow::Context as _;
use sha2::{Digest as _, Sha256};
use shoal_common::spawn_blocking;
use shoal_containers::{BindOptions, ContainerSpec, Mount};
use shoal_files::{REPOSITORY_LABEL, ROOT, SeededVolume};
use shoal_image_sharing::{ProvideError, Wanted};
use shoal_images::{Image, ImageStore, Reference};
use shoal_model::{
    AssignedTask, FailureCause,
    binds::{FilesImage, mounts_of, seed_of},
    docker,
};
use shoal_volumes::{Volumes, within};
use std::{
    future::ready,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// The leader learns of a new image a moment after its manager has it.
const ATTEMPTS: u32 = 25;
const PAUSE: Duration = Duration::from_millis(200);

/// One mount of a seeded volume.
#[derive(Clone)]
struct Seeding {
    volumes: Volumes,
    volume: String,
    subpath: String,
    service: String,
    seed: Option<FilesImage>,
}

impl RunnerContext {
    /// Fetches the files while the task's predecessor still runs.
    pub(super) async fn fetch_project_files(
        &self,
        assigned: &AssignedTask,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        for mount in mounts_of(&assigned.task.spec) {
            let files = match self.seeding(assigned, mount) {
                Some(seeding) => seeding.due().await,
                None => FilesImage::named_by(mount).and_then(FilesImage::parse),
            };
            if let Some(files) = files {
                self.files_image(&files, orders).await?;
            }
        }
        Ok(())
    }

    /// Merges the project's files into the task's volumes. Its predecessor has left them by now.
    pub(super) async fn seed_volumes(
        &self,
        assigned: &AssignedTask,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        for mount in mounts_of(&assigned.task.spec) {
            let Some(seeding) = self.seeding(assigned, mount) else { continue };
            let image = match seeding.due().await {
                Some(files) => Some(self.files_image(&files, orders).await?),
                None => None,
            };
            let store = Arc::clone(&self.images.store);
            let what = format!("cannot put the project's files into volume {}", seeding.volume);
            let seeded = spawn_blocking(move || seeding.apply(&store, image)).await;
            let seeded = seeded.map_err(anyhow::Error::from).flatten().context(what);
            seeded.map_err(|error| Stop::Rejected(format!("{error:#}").into()))?;
        }
        Ok(())
    }

    /// On the project's node, mounts the host's files instead of their copies, so that the task sees
    /// later changes. A copy remains in use if its original is gone, as after a CI job.
    pub(super) async fn mount_originals(&self, assigned: &AssignedTask, spec: &mut ContainerSpec) {
        let files = assigned.config().files_in_place.as_ref();
        let Some(files) = files.filter(|files| files.node == self.node_id) else { return };
        for mount in &mut spec.mounts {
            let Mount::Image(copy) = mount else { continue };
            let Some(path) = files.path_for(&copy.target.to_string_lossy(), &copy.image) else {
                continue;
            };
            let source = PathBuf::from(path);
            let probed = source.clone();
            let exists = spawn_blocking(move || within(&probed, LOOK_TIMEOUT, Path::exists)).await;
            tracing::debug!(task = assigned.task.id, path, ?exists, "looked for project files");
            if matches!(exists, Ok(Some(true))) {
                let target = copy.target.clone();
                let options = BindOptions::default();
                *mount = Mount::Bind { source, target, read_only: true, options };
            }
        }
    }

    fn seeding(&self, assigned: &AssignedTask, mount: &docker::Mount) -> Option<Seeding> {
        Some(Seeding {
            seed: FilesImage::parse(seed_of(mount)?),
            volume: mount.source.clone()?,
            subpath: mount.volume_options.as_ref()?.subpath.clone()?,
            service: assigned.service_name.clone(),
            volumes: self.runtime.volumes().clone(),
        })
    }

    async fn files_image(
        &self,
        files: &FilesImage,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<Image, Stop> {
        let image = tokio::select! {
            () = stop_requested(orders) => return Err(Stop::Requested),
            image = self.fetch_files(files) => image.map_err(Stop::Rejected)?,
        };
        if image.config_json["config"]["Labels"][REPOSITORY_LABEL] != files.repository {
            return Err(Stop::Rejected(format!("{files} is not an image of project files").into()));
        }
        Ok(image)
    }

    /// Only other nodes are asked: a registry must not learn of the name, or answer for it.
    async fn fetch_files(&self, files: &FilesImage) -> Result<Image, Failure> {
        let name = Reference::parse(&files.to_string()).map_err(|error| error.to_string())?;
        let wanted = Wanted { name, image: Some(files.image_id()) };
        let flight = self.images.fetches.of(wanted.clone());
        let _alone = flight.lock().await;
        for _ in 0..ATTEMPTS {
            if let Ok(image) = self.images.find(&files.image_id()).await {
                return Ok(image);
            }
            match self.images.exchange.provide(&wanted, ready(Err(()))).await {
                Ok(()) => self.images.sync_behind(),
                Err(ProvideError::Pull(())) => sleep(PAUSE).await,
                Err(ProvideError::Store(error)) => {
                    let text = format!("cannot store the project's files: {error}");
                    return Err(Failure::new(FailureCause::ImageNotStored, text));
                }
            }
        }
        let name = &files.repository;
        Err(format!("no reachable node has the project files {name}: deploy the stack again")
            .into())
    }
}

impl Seeding {
    /// The seed, unless the volume already has it. A restart then needs no image.
    async fn due(&self) -> Option<FilesImage> {
        let Seeding { volumes, volume, service, seed, .. } = self.clone();
        let id = seed.as_ref()?.id.clone();
        let is_applied = spawn_blocking(move || {
            let volume = volumes.content(&volume).ok().and_then(|it| SeededVolume::open(&it).ok());
            volume.is_some_and(|volume| volume.has_seed(&service, &id))
        });
        if is_applied.await.unwrap_or(false) { None } else { seed }
    }

    fn apply(&self, store: &ImageStore, image: Option<Image>) -> anyhow::Result<()> {
        let path = self.volumes.content(&self.volume)?;
        // Tasks that share the volume start together.
        let _turn = SeededVolume::lock(&path)?;
        let mut volume = SeededVolume::open(&path)?;
        if let Some((image, seed)) = image.zip(self.seed.as_ref()) {
            // The name depends on the volume alone, so the next attempt cleans up after a crash.
            let snapshot = &format!("{}.seed", hex::encode(Sha256::digest(&self.volume)));
            store.release(snapshot)?;
            let source = store.prepare_files(&image, snapshot)?.join(ROOT);
            let conflicts = volume.apply(&self.service, &seed.id, &source);
            store.release(snapshot)?;
            for path in conflicts? {
                tracing::warn!(
                    self.volume,
                    path,
                    "a project file is not applied: a task has changed it"
                );
            }
        }
        Ok(volume.create_missing(&self.subpath)?)
    }
}

/// A name can be given to another image, but an id cannot.
pub(super) fn mount_by_id(spec: &mut ContainerSpec) {
    for mount in &mut spec.mounts {
        if let Mount::Image(mount) = mount
            && let Some(files) = FilesImage::parse(&mount.image)
        {
            mount.id = files.image_id();
        }
    }
}

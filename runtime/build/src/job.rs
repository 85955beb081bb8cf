//! One build, from its bases to its image.

use crate::{
    buildah::Buildah,
    context::{ADDITIONAL, Context, FILES},
    error::BuildError,
    places::{Places, private_directory, remove},
    sandbox::Network,
    secrets::Secrets,
    stages::Stages,
    transfer::Transfer,
};
use shoal_images::{Cancel, ImageStore, in_own_thread};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};

/// How long the result waits for the deletion of the context. Large files are gone by then, and many small
/// ones take longer to delete than to sync.
const DELETING: Duration = Duration::from_millis(200);

/// All that a build needs.
pub struct Build {
    /// Its files and options.
    pub context: Context,
    /// For each of the context's bases, the id of an image in the node's store.
    pub bases: Vec<String>,
    /// The network of its steps.
    pub network: Network,
    /// What its steps may mount.
    pub secrets: Secrets,
    /// Takes its output. The build waits while this is full, and ends when it is closed.
    pub output: mpsc::Sender<String>,
}

pub(crate) struct Job<'a> {
    pub(crate) places: &'a Places,
    pub(crate) images: &'a Arc<ImageStore>,
    pub(crate) build: &'a mut Build,
    /// Ids of the cache's images that it has needed so far.
    pub(crate) used: Vec<String>,
}

impl Job<'_> {
    /// Returns the image's id. If the future is dropped, the caller has to end the build's cgroup.
    pub(crate) async fn run(&mut self) -> Result<String, BuildError> {
        let (places, images, cancel) = (self.places, self.images, &Cancel::default());
        let _cancel_on_drop = cancel.on_drop();
        let secrets = std::mem::take(&mut self.build.secrets);
        let build @ Build { context, bases, .. } = &*self.build;
        let directory = &context.directory.path;
        let buildah = &Buildah::new(places, context.id(), directory)?;
        let transfer = Transfer { images, places, buildah, directory, cancel };
        let mut ids = Vec::new();
        for base in bases {
            ids.push(transfer.import(base).await?);
        }
        self.used.clone_from(&ids);

        let in_memory = places.run.join(context.id());
        private_directory(&in_memory)?;
        let stages = Stages {
            places,
            build,
            buildah,
            cancel,
            secrets: secrets.write(&in_memory)?,
            in_memory,
            bases: &ids,
            built: BTreeMap::new(),
            used: &mut self.used,
        };
        let target = stages.build_all().await?;
        // Otherwise the sync of the image would write the context to the disk.
        let files = [FILES, ADDITIONAL].map(|name| directory.join(name));
        let delete = move || files.iter().try_for_each(|path| remove(path));
        // What is left then goes with the build's directory.
        drop(timeout(DELETING, in_own_thread(delete)).await);
        let is_base = ids.contains(&target.id);
        transfer
            .export(&target.id, is_base, target.inherited.start_interval, &context.options)
            .await
    }
}

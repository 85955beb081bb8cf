//! One build, from its bases to its image.

use crate::{
    buildah::Buildah,
    cache::Contents,
    context::{ADDITIONAL, Context, FILES},
    error::BuildError,
    follow::say,
    output::UNUSED,
    places::{Places, private_directory, remove},
    results::{Inputs, Outcome, Results},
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
    pub(crate) results: &'a Results,
    pub(crate) host_cgroupns: bool,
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

        let generation = self.results.generation();
        let mut inputs = None;
        if !context.options.no_cache {
            inputs = Some(Inputs::of(context, &ids, cancel).await?);
        }
        let outcome = if let Some(outcome) = self.earlier_outcome(inputs.as_ref())? {
            tracing::debug!(image = outcome.target.id, "the inputs are those of an earlier build");
            self.used.clone_from(&outcome.used);
            say(&build.output, outcome.cached_output.clone()).await;
            outcome
        } else {
            let in_memory = places.run.join(context.id());
            private_directory(&in_memory)?;
            let mut stages = Stages {
                places,
                build,
                buildah,
                cancel,
                host_cgroupns: self.host_cgroupns,
                secrets: secrets.write(&in_memory)?,
                in_memory,
                bases: &ids,
                built: BTreeMap::new(),
                used: &mut self.used,
                cached_output: Vec::new(),
                has_other_inputs: false,
            };
            let outcome = Arc::new(stages.build_all().await?);
            if let Some(inputs) = inputs
                && !stages.has_other_inputs
            {
                self.results.keep(generation, inputs, Arc::clone(&outcome));
            }
            outcome
        };
        warn_of_unused_arguments(build).await;
        let target = &outcome.target;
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

    fn earlier_outcome(&self, inputs: Option<&Inputs>) -> Result<Option<Arc<Outcome>>, BuildError> {
        let Some(outcome) = inputs.and_then(|inputs| self.results.find(inputs)) else {
            return Ok(None);
        };
        // A damaged cache is deleted as a whole.
        let is_stored = Contents::read(self.places)?.has_image(&outcome.target.id);
        Ok(is_stored.then_some(outcome))
    }
}

async fn warn_of_unused_arguments(build: &Build) {
    let Context { dockerfile, options, .. } = &build.context;
    let unused = options.arguments.keys().map(String::as_str).filter(|name| {
        // Proxies apply without `ARG`.
        !dockerfile.declared.contains(*name) && !name.to_ascii_lowercase().ends_with("_proxy")
    });
    let unused = Vec::from_iter(unused).join(" ");
    if !unused.is_empty() {
        say(&build.output, vec![format!("{UNUSED} [{unused}]\n")]).await;
    }
}

//! [`Builder`]: admits builds, ends them, and keeps the cache within its bound.

use crate::{
    buildah::Buildah,
    cache::{self, CacheRecord, Prune, Pruned},
    context::{Context, JobDirectory},
    error::BuildError,
    job::{Build, Job},
    kept::{ContextKey, Kept},
    options::Options,
    places::{Places, remove},
    results::Results,
    version,
};
use parking_lot::Mutex;
use shoal_common::{boxed, spawn};
use shoal_containers::{kill_cgroup, new_id};
use shoal_images::{Cancel, ImageError, ImageStore, in_own_thread};
use std::{
    io::Read,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{RwLock, Semaphore, mpsc, watch},
    time::{sleep, timeout},
};
use tracing::Instrument as _;

/// Builds that run at the same time. Others wait.
const MAX_RUNNING: usize = 8;
/// Builds that run, wait or send their contexts. Others are refused.
const MAX_BUILDS: usize = 64;
/// Interval at which a build's disk is looked at. A step cannot write the whole reserve in it.
const DISK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a build waits for an overfull cache to be trimmed. A running build may never end.
const MAX_WAIT_FOR_TRIMMING: Duration = Duration::from_secs(600);

/// What a [`Builder`] works with.
#[derive(Clone, Debug)]
pub struct BuilderConfig {
    /// Directory for the cache and for contexts.
    pub data: PathBuf,
    /// Directory for what is gone after a reboot.
    pub run: PathBuf,
    /// The cgroup above all containers.
    pub cgroup_parent: String,
    /// Bytes to which the cache is trimmed after builds.
    pub cache_size: u64,
    /// Whether steps see the host's cgroups (`--default-cgroupns-mode`).
    pub host_cgroupns: bool,
}

/// The builds of one node.
pub struct Builder {
    pub(crate) places: Places,
    images: Arc<ImageStore>,
    cache_size: u64,
    host_cgroupns: bool,
    results: Results,
    accepted: Arc<Semaphore>,
    running: Semaphore,
    /// Builds read it, and deleting from the cache writes it. Deleting never waits for it, as new builds
    /// would then wait without a limit for one that may never end.
    store: RwLock<()>,
    /// Held by whoever may delete from the cache, so that a held `store` means a build to them.
    deleting: tokio::sync::Mutex<()>,
    /// Held while tidying up, so that the latest measurement sets `is_overfull`.
    tidying: tokio::sync::Mutex<()>,
    /// Whether a task waits for `tidying`. It serves all builds that end until then.
    is_tidying_due: AtomicBool,
    /// Whether the cache has more than twice its size, and running builds prevent its trimming.
    is_overfull: watch::Sender<bool>,
    /// Held while the files that builds share are written.
    files: Mutex<()>,
    /// Held while kept contexts are used or deleted.
    contexts: Mutex<()>,
    /// Number of builds that have ended.
    ended: AtomicU64,
}

/// Kills the builds of a daemon that has ended, and removes their cgroups. Blocks.
pub fn end_builds(cgroup_parent: &str) {
    end_all(&cgroup_of_builds(cgroup_parent));
}

fn end_all(builds: &str) {
    kill_cgroup(builds);
    // On a hybrid host runc also joins systemd's hierarchy, which Shoal has no other use for.
    let named = PathBuf::from(format!("/sys/fs/cgroup/systemd{builds}"));
    if shoal_common::remove_directories(&named).is_ok() {
        let _ = named.parent().map(std::fs::remove_dir);
    }
}

fn cgroup_of_builds(parent: &str) -> String {
    shoal_common::clean_path(&format!("/{parent}/builds"))
}

/// Ends a build's processes when it is dropped, also as the daemon ends.
struct Processes(String);

impl Drop for Processes {
    fn drop(&mut self) {
        kill_cgroup(&self.0);
    }
}

/// Tidies up when it is dropped, so also after a build that has kept its context and never ran.
pub(crate) struct Tidying(Arc<Builder>);

impl Drop for Tidying {
    fn drop(&mut self) {
        if Handle::try_current().is_ok() && !self.0.is_tidying_due.swap(true, Ordering::SeqCst) {
            spawn(Arc::clone(&self.0).tidy());
        }
    }
}

impl Builder {
    /// Ends and removes what builds of an earlier daemon have left. A failure of that is logged: it must
    /// not keep the daemon from starting.
    #[boxed]
    pub async fn open(config: BuilderConfig, images: Arc<ImageStore>) -> Arc<Builder> {
        let BuilderConfig { data, run, cgroup_parent, cache_size, host_cgroupns } = config;
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let cgroup = cgroup_of_builds(&cgroup_parent);
        let builder = Arc::new(Builder {
            places: Places { data: absolute(data), run: absolute(run), cgroup },
            images,
            cache_size,
            host_cgroupns,
            results: Results::default(),
            accepted: Arc::new(Semaphore::new(MAX_BUILDS)),
            running: Semaphore::new(MAX_RUNNING),
            store: RwLock::default(),
            deleting: Default::default(),
            tidying: Default::default(),
            is_tidying_due: AtomicBool::default(),
            is_overfull: watch::Sender::default(),
            files: Mutex::default(),
            contexts: Mutex::default(),
            ended: AtomicU64::default(),
        });
        if builder.places.data.exists() {
            let cleared = builder.blocking(|Builder { places, .. }| {
                end_all(&places.cgroup);
                remove(&places.jobs())?;
                places.recover()
            });
            if let Err(error) = cleared.await {
                tracing::warn!(%error, "cannot remove what earlier builds have left");
            }
            spawn(Arc::clone(&builder).tidy());
        }
        builder
    }

    /// Unpacks a context, plain or compressed, and reads its Dockerfile. Blocks.
    ///
    /// # Errors
    /// If Buildah is missing or too old, the node has too many builds, the disk is full, the context or its
    /// Dockerfile is not valid, or a file that it leaves out is not in the cache.
    pub fn receive(
        self: &Arc<Self>,
        tar: impl Read + Send + 'static,
        options: Options,
        cancel: &Cancel,
    ) -> Result<Context, BuildError> {
        let key = options.context_key.clone();
        let complete = |files: &Path| self.complete(key.as_ref(), files, cancel);
        Context::unpack(self.admit()?, tar, options, cancel, complete)
    }

    /// Gives a new build its place and the name of its directory. Blocks.
    pub(crate) fn admit(self: &Arc<Self>) -> Result<JobDirectory, BuildError> {
        version::check()?;
        let place = Arc::clone(&self.accepted).try_acquire_owned();
        let _place = place.map_err(|_| BuildError::TooMany(MAX_BUILDS))?;
        self.places.create()?;
        let id = new_id();
        let _tidying = Tidying(Arc::clone(self));
        Ok(JobDirectory { path: self.places.jobs().join(&id), id, _place, _tidying })
    }

    /// Fills in the files that a client has left out of a context with a key, and keeps the others. Blocks.
    pub(crate) fn complete(
        &self,
        key: Option<&ContextKey>,
        files: &Path,
        cancel: &Cancel,
    ) -> Result<(), BuildError> {
        let Some(key) = key else { return Ok(()) };
        let _contexts = self.contexts.lock();
        // One context must not push all layers out of the cache, nor take the space of its build.
        let room = (self.cache_size / 2).min(self.places.space().0 / 4);
        Kept::new(&self.places, key).complete(files, room, cancel)
    }

    /// The digests of the files that a client may leave out of this context. Blocks.
    pub fn kept_files(&self, key: &ContextKey) -> Vec<String> {
        Kept::new(&self.places, key).digests()
    }

    /// Builds an image, stores it with its names, and returns its id. Afterwards none of the build's
    /// processes is left. To end it early, close its output, and still wait for this future.
    ///
    /// # Errors
    /// If a step fails, the disk is full, or the output is closed. No name has changed then.
    #[boxed]
    pub async fn build(self: &Arc<Self>, mut build: Build) -> Result<String, BuildError> {
        let client = build.output.clone();
        let turn = tokio::select! {
            turn = async {
                self.wait_for_trimming(&client).await;
                if self.running.available_permits() == 0 {
                    let _ = client.try_send(format!("Waiting for one of {MAX_RUNNING} other builds\n"));
                }
                (self.running.acquire().await, self.store.read().await)
            } => turn,
            () = client.closed() => return Err(ImageError::Cancelled.into()),
        };
        let id = build.context.id().to_owned();
        let processes = Processes(format!("{}/{id}", self.places.cgroup));
        let replaces_steps = build.context.options.no_cache;
        let Builder { places, images, results, .. } = &**self;
        let mut job = Job {
            places,
            images,
            results,
            host_cgroupns: self.host_cgroupns,
            build: &mut build,
            used: Vec::new(),
        };
        let run = async {
            tracing::debug!("starting a build");
            self.open_store().await?;
            job.run().await
        };
        let span = tracing::debug_span!("build", build = id);
        let built = tokio::select! {
            built = run.instrument(span) => built,
            () = client.closed() => Err(ImageError::Cancelled.into()),
            () = self.disk_is_full() => Err(BuildError::DiskFull),
        };
        // An error can quote a step with its build arguments, so only the client gets it.
        tracing::debug!(build = id, succeeded = built.is_ok(), "a build ended");
        let used = job.used.into_iter().collect();
        let noted = self.blocking(move |builder| {
            drop(processes);
            if replaces_steps {
                builder.results.forget();
            }
            remove(&builder.places.run.join(id))?;
            let _files = builder.files.lock();
            cache::note_uses(&builder.places, used)
        });
        if let Err(error) = noted.await {
            tracing::warn!(%error, "cannot record which cache entries a build used");
        }
        self.ended.fetch_add(1, Ordering::SeqCst);
        // The context goes after this, and its tidying needs the turn to be free.
        drop(turn);
        built
    }

    /// Holds a new build back while the cache is overfull. Otherwise builds that overlap without a
    /// pause would fill the disk.
    async fn wait_for_trimming(&self, client: &mpsc::Sender<String>) {
        let mut is_overfull = self.is_overfull.subscribe();
        if !*is_overfull.borrow() {
            return;
        }
        let minutes = MAX_WAIT_FOR_TRIMMING.as_secs() / 60;
        let waiting = format!(
            "Waiting up to {minutes} minutes for other builds to finish, so that the build cache \
             can be trimmed\n"
        );
        let _ = client.send(waiting).await;
        if timeout(MAX_WAIT_FOR_TRIMMING, is_overfull.wait_for(|it| !it)).await.is_err() {
            let warning = "the build cache has more than twice build-cache-max-size, and cannot be \
                trimmed until no build runs on this node";
            tracing::warn!("{warning}");
            let _ = client.send(format!("WARNING: {warning}\n")).await;
        }
    }

    /// Whether builds run. They may need any record of the cache.
    pub fn is_building(&self) -> bool {
        self.running.available_permits() < MAX_RUNNING
    }

    /// The records of the cache. Blocks.
    pub fn cache(&self) -> Vec<CacheRecord> {
        cache::records(&self.places)
    }

    /// Deletes records of the cache, or nothing while builds run.
    ///
    /// # Errors
    /// If files cannot be deleted.
    #[boxed]
    pub async fn prune(self: &Arc<Self>, prune: Prune) -> Result<Pruned, BuildError> {
        let _deleting = self.deleting.lock().await;
        let ended = self.ended.load(Ordering::SeqCst);
        // What takes long is done before builds have to wait.
        let before = self.blocking(|builder| {
            // A full disk must not keep the cache from being deleted.
            let is_synced = !builder.places.is_open() || builder.places.sync().is_ok();
            Ok((builder.cache(), is_synced))
        });
        let (before, is_synced) = before.await?;
        let Ok(store) = self.store.try_write() else { return Ok(Pruned::default()) };
        if self.ended.load(Ordering::SeqCst) != ended {
            drop((store, _deleting));
            return self.prune(prune).await;
        }
        let chosen = prune.choose(&before, self.places.space().0);
        if !chosen.is_empty() {
            self.results.forget();
        }
        let is_all = before.iter().all(|record| record.mount.is_some() || chosen.contains(record));
        let deleted_some = !is_all && self.delete_images(&chosen).await.inspect_err(|error| {
            tracing::warn!(%error, "deleting the whole build cache, because it cannot be deleted in part");
        }).is_ok();
        let finish = move |Builder { places, contexts, .. }: &Builder| {
            end_all(&places.cgroup);
            if !deleted_some {
                places.delete_layers()?;
            }
            for path in chosen.iter().flat_map(|record| &record.mount) {
                let _contexts = contexts.lock();
                remove(path)?;
            }
            places.delete_temporary()?;
            if is_synced {
                places.close()?;
            }
            if chosen.is_empty() && deleted_some {
                return Ok(Pruned::default());
            }
            let after = cache::records(places);
            let size = |all: &[CacheRecord]| all.iter().map(|record| record.size).sum::<u64>();
            let reclaimed = size(&before).saturating_sub(size(&after));
            let gone = before.into_iter().filter(|it| after.iter().all(|left| left.id != it.id));
            Ok(Pruned { ids: gone.map(|record| record.id).collect(), reclaimed })
        };
        self.blocking(finish).await
    }

    /// Has Buildah delete the containers of builds that were killed, and the chosen images.
    async fn delete_images(self: &Arc<Self>, chosen: &[CacheRecord]) -> Result<(), BuildError> {
        let buildah = || Buildah::new(&self.places, "prune", &self.places.data);
        if self.places.has_containers() {
            buildah()?.run("rm", &["--all"]).await?;
        }
        let images = chosen.iter().filter(|record| record.mount.is_none());
        let ids = Vec::from_iter(images.map(|record| record.id.as_str()));
        if !ids.is_empty() {
            self.open_store().await?;
            // It fails for an image that went with the last one built on it, and goes on.
            if let Err(error) = buildah()?.run("rmi", &ids).await {
                tracing::debug!(%error, "not all chosen records of the build cache were deleted");
            }
        }
        Ok(())
    }

    /// Removes what builds have left, and trims the cache. The last build that ends gets to do it.
    async fn tidy(self: Arc<Self>) {
        let _tidying = self.tidying.lock().await;
        self.is_tidying_due.store(false, Ordering::SeqCst);
        if !self.is_building()
            && let Err(error) =
                self.prune(Prune { keep: self.cache_size, ..Prune::default() }).await
        {
            tracing::warn!(%error, "cannot trim the build cache");
        }
        // The end of each running build leads here again, so the last one lets the others start.
        let size = |builder: &Builder| Ok(builder.cache().iter().map(|it| it.size).sum::<u64>());
        let is_overfull = self.is_building()
            && self.blocking(size).await.is_ok_and(|size| size / 2 > self.cache_size);
        self.is_overfull.send_replace(is_overfull);
    }

    async fn open_store(self: &Arc<Self>) -> Result<(), BuildError> {
        let open = |builder: &Builder| {
            let _files = builder.files.lock();
            builder.places.open()
        };
        self.blocking(open).await
    }

    pub(crate) async fn disk_is_full(&self) {
        while matches!(self.places.space(), (free, reserve) if free >= reserve) {
            sleep(DISK_INTERVAL).await;
        }
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Builder) -> Result<T, BuildError> + Send + 'static,
    ) -> Result<T, BuildError> {
        let builder = Arc::clone(self);
        in_own_thread(move || work(&builder)).await
    }
}

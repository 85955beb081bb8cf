//! The daemon's side: creates, starts and lists containers. `end` stops and removes them.
//!
//! A [`Runtime`] is a handle to a table of containers. Each running container has one task that
//! watches its shim (see `monitor`). A lock per container serialises changes to it. Operations of
//! several steps run as separate tasks, so that they complete even if the caller is cancelled.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chrono::{DateTime, Utc};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use shoal_common::{boxed, short_id, spawn, spawn_blocking, spawn_to_end};
use shoal_images::{Image, ImageStore};
use shoal_options::LogDriver;
use shoal_volumes::Volumes;
use tokio::sync::watch;

use crate::attach::Client;
use crate::cgroup::Hierarchies;
use crate::config::RuntimeConfig;
use crate::controllers::{Controller, discard_limits};
use crate::disk::{Dirs, remove_file, remove_tree, write_durable_json, write_json};
use crate::error::{IoContext, RuntimeError};
use crate::events::Events;
use crate::files;
use crate::health::{Health, HealthCheck, HealthStatus};
use crate::image_mounts;
use crate::info::{ContainerInfo, MountPoint};
use crate::lifecycle::Lifecycle;
use crate::lock::StateLock;
use crate::logs::Turns;
use crate::memory;
use crate::monitor;
use crate::mount;
use crate::oom;
use crate::process::{self, Process};
use crate::propagation::make_slaves;
use crate::restart::RestartDecision;
use crate::sealed::SealedProgram;
use crate::spec::{ContainerSpec, TerminalSize};
use crate::start;
use crate::table::Table;
use crate::volumes;
use crate::wire::{Failure, Request};

/// The containers of one node. Cheap to clone; all clones refer to the same runtime.
#[derive(Clone)]
pub struct Runtime {
    pub(crate) shared: Arc<Shared>,
}

/// Maximum time that an inspection waits for the start of a container.
const MAX_START_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct Shared {
    pub(crate) config: RuntimeConfig,
    pub(crate) images: Arc<ImageStore>,
    pub(crate) volumes: Volumes,
    pub(crate) cgroups: Hierarchies,
    pub(crate) missing_controllers: Vec<Controller>,
    /// The program of [`RuntimeConfig::shim_command`].
    pub(crate) shim: SealedProgram,
    pub(crate) table: Table,
    pub(crate) events: Events,
    pub(crate) restart_decision: OnceLock<Box<RestartDecision>>,
    pub(crate) log_turns: Turns,
    pub(crate) resolver_changes: watch::Sender<()>,
}

/// One container in the table.
pub(crate) struct Container {
    id: String,
    pub(crate) dirs: Dirs,
    /// Replaced by a rename or an update.
    stored: RwLock<Arc<Stored>>,
    /// `/<parent>/<id>`, in every hierarchy.
    pub(crate) cgroup: String,
    pub(crate) life: watch::Sender<Lifecycle>,
    /// `None` before the first start, and without a health check.
    pub(crate) health: watch::Sender<Option<Health>>,
    /// Clients that were attached before the start.
    pub(crate) clients: Mutex<Vec<Client>>,
    /// Held while the container's state is changed.
    pub(crate) busy: StateLock,
    /// Write-locked while the container is being started.
    pub(crate) starting: tokio::sync::RwLock<()>,
    /// Read-locked while a signal is sent. The container's end is published after that, so that
    /// the event `kill` comes before `die`.
    pub(crate) signals: tokio::sync::RwLock<()>,
    /// Held while the container's root is being unmounted. A new mount or a removal must wait for
    /// that.
    pub(crate) root: Arc<tokio::sync::Mutex<()>>,
    /// Whether a failed removal is being repeated in the background.
    pub(crate) removing: AtomicBool,
}

/// Result of [`Runtime::resolve`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// `sha256:…` of the image.
    pub image_id: String,
    /// Entry point and command.
    pub command: Vec<String>,
}

/// Content of `container.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) spec: ContainerSpec,
    pub(crate) image_id: String,
    pub(crate) process: Process,
    #[serde(default)]
    pub(crate) health: Option<HealthCheck>,
    /// Labels of the image.
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) created: DateTime<Utc>,
}

impl Container {
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// The content of `container.json`.
    pub(crate) fn stored(&self) -> Arc<Stored> {
        Arc::clone(&self.stored.read())
    }

    /// Writes a changed `container.json`, and only then makes the change visible. The caller holds
    /// `busy`.
    pub(crate) fn replace(&self, stored: Stored) -> Result<(), RuntimeError> {
        write_durable_json(&self.dirs.container(), &stored)?;
        remove_file(&self.dirs.container_in_memory())?;
        *self.stored.write() = Arc::new(stored);
        Ok(())
    }

    /// Like [`Self::replace`], for what the container gets at its start. If it is removed after its
    /// end, this does not wait for the disk: the change is needed only until the host goes down.
    pub(crate) fn replace_for_start(&self, stored: Stored) -> Result<(), RuntimeError> {
        if !stored.spec.temporary {
            return self.replace(stored);
        }
        let bundle = &self.dirs.bundle;
        fs::create_dir_all(bundle).at("create", bundle)?;
        write_json(&self.dirs.container_in_memory(), &stored)?;
        *self.stored.write() = Arc::new(stored);
        Ok(())
    }

    pub(crate) fn running(&self) -> bool {
        self.life.borrow().running()
    }

    /// Checks that the container is not waiting for its next start.
    pub(crate) fn check_restarting(&self) -> Result<(), RuntimeError> {
        if !self.life.borrow().restarting {
            return Ok(());
        }
        let id = self.id();
        let reason = format!("Container {id} is restarting, wait until the container is running");
        Err(RuntimeError::Conflict { reason })
    }

    /// Checks that the container's processes are not suspended. `purpose` completes Docker's
    /// message: `exec` or `attach`.
    pub(crate) fn check_awake(&self, purpose: &str) -> Result<(), RuntimeError> {
        self.check_restarting()?;
        if !self.life.borrow().paused {
            return Ok(());
        }
        let id = self.id();
        let reason = format!("Container {id} is paused, unpause the container before {purpose}");
        Err(RuntimeError::Conflict { reason })
    }

    /// Checks that the container may be changed. The caller holds `busy`.
    pub(crate) fn check_kept(&self) -> Result<(), RuntimeError> {
        if self.life.borrow().removed {
            return Err(RuntimeError::NotFound { reference: self.id.clone() });
        }
        if !self.removing.load(Ordering::Relaxed) {
            return Ok(());
        }
        let reason = format!("container {} is marked for removal and cannot be changed", self.id);
        Err(RuntimeError::Conflict { reason })
    }
}

impl Runtime {
    /// Opens the runtime and loads existing containers. Running containers are watched again. For
    /// containers that ended while no daemon was running, the exit status is read.
    #[boxed]
    pub async fn open(
        config: RuntimeConfig,
        images: Arc<ImageStore>,
    ) -> Result<Self, RuntimeError> {
        let shared = blocking(move || {
            let cgroups =
                Hierarchies::find().at("find the cgroups in", "/proc/self/mountinfo".as_ref())?;
            private_directory(&config.data_root)?;
            private_directory(&config.exec_root)?;
            let parent = cgroups.v2_node(&config.cgroup_parent);
            fs::create_dir_all(&parent).at("create", &parent)?;
            let volumes = Volumes::open(config.volumes.clone())?;
            let program = Path::new(config.shim_command.first().map_or(OsStr::new(""), |p| p));
            let shim = SealedProgram::of(program).at("seal the shims' program", program)?;
            let shared = Shared {
                config,
                shim,
                images,
                volumes,
                missing_controllers: cgroups.missing_controllers(),
                cgroups,
                table: Table::default(),
                events: Events::default(),
                restart_decision: OnceLock::new(),
                log_turns: Turns::for_half_of_the_cpus(),
                resolver_changes: watch::Sender::new(()),
            };
            shared.find_containers()?;
            Ok(shared)
        })
        .await?;
        let shared = Arc::new(shared);
        spawn(crate::resolvers::watch(Arc::downgrade(&shared)));
        spawn(oom::watch(Arc::downgrade(&shared)));
        for container in shared.table.all() {
            let shared = Arc::clone(&shared);
            match container.running() {
                true => drop(spawn(monitor::watch(shared, container))),
                // Its volumes may still be mounted if it ended while no daemon was running.
                false => drop(spawn(monitor::detach(shared, container))),
            }
        }
        Ok(Self { shared })
    }

    /// Resolves image and command of a specification without creating a container.
    #[boxed]
    pub async fn resolve(&self, spec: ContainerSpec) -> Result<Resolved, RuntimeError> {
        let shared = Arc::clone(&self.shared);
        blocking(move || {
            let image = shared.images.resolve(&spec.image)?;
            let process = process::resolve(&spec, &image)?;
            Ok(Resolved { image_id: image.id, command: process.args })
        })
        .await
    }

    /// Creates a container: checks the specification, resolves image and command, and stores the
    /// result. Starts no process.
    #[boxed]
    pub async fn create(&self, mut spec: ContainerSpec) -> Result<ContainerInfo, RuntimeError> {
        self.defaults().apply(&mut spec)?;
        let shared = Arc::clone(&self.shared);
        blocking(move || shared.create(spec)).await
    }

    /// Starts a container. When this returns, its program was found and is being executed.
    #[boxed]
    pub async fn start(&self, reference: &str) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move { start::start(shared, container).await }).await
    }

    /// Waits while a container is being started. cAdvisor inspects a container as soon as its
    /// control group appears, and ignores it if it does not run yet.
    #[boxed]
    pub async fn wait_for_start(&self, reference: &str) -> Result<(), RuntimeError> {
        let container = self.shared.find(reference)?;
        // A volume's plugin may inspect the container whose start waits for the plugin.
        tokio::time::timeout(MAX_START_WAIT, container.starting.read()).await.ok();
        Ok(())
    }

    /// Sets the size of a container's terminal in characters.
    #[boxed]
    pub async fn resize(
        &self,
        reference: &str,
        rows: u16,
        columns: u16,
    ) -> Result<(), RuntimeError> {
        let container = self.shared.find(reference)?;
        monitor::ask(&container, &Request::Resize(TerminalSize { rows, columns })).await?;
        let attributes = [("height", rows.to_string()), ("width", columns.to_string())];
        self.shared.events.publish(&container, "resize", &attributes);
        Ok(())
    }

    /// A container's health, updated on each change. `None` before the first start, and always
    /// without a health check.
    pub fn health(&self, reference: &str) -> Result<watch::Receiver<Option<Health>>, RuntimeError> {
        Ok(self.shared.find(reference)?.health.subscribe())
    }

    /// All containers, by id.
    pub fn list(&self) -> Vec<ContainerInfo> {
        self.shared.table.all().iter().map(|c| self.shared.info(c)).collect()
    }

    /// Whether this host can limit the swap of a container.
    pub fn limits_swap(&self) -> bool {
        self.shared.cgroups.counts_swap()
    }

    /// The volumes of this node.
    pub fn volumes(&self) -> &Volumes {
        &self.shared.volumes
    }

    /// One container, by id, name, or unique id prefix.
    pub fn inspect(&self, reference: &str) -> Result<ContainerInfo, RuntimeError> {
        Ok(self.shared.info(&*self.shared.find(reference)?))
    }
}

impl Shared {
    pub(crate) fn find(&self, reference: &str) -> Result<Arc<Container>, RuntimeError> {
        self.table.find(reference)
    }

    fn create(&self, mut spec: ContainerSpec) -> Result<ContainerInfo, RuntimeError> {
        start::check(&spec)?;
        discard_limits(&self.missing_controllers, &mut spec);
        let image = self.images.resolve(&spec.image)?;
        let edits = crate::cdi::edits(&self.config.cdi_directories, &spec.device_requests);
        edits
            .map_err(|reason| RuntimeError::Invalid { field: "device", reason })?
            .give_process(&mut spec);
        let process = process::resolve(&spec, &image)?;
        let health = HealthCheck::resolve(spec.health.as_ref(), &image.config_json)?;
        mount::check_sources(&spec.mounts)?;
        let RuntimeConfig { data_root, exec_root, volumes, .. } = &self.config;
        make_slaves(&mut spec.mounts, &[data_root, exec_root, &volumes.root])?;
        image_mounts::resolve(&self.images, &mut spec.mounts)?;
        volumes::claim(&self.volumes, &mut spec, &image)?;
        let (id, mounts) = (spec.id.clone(), spec.mounts.clone());
        let created = self.store(spec, image, process, health);
        if created.is_err() && !self.table.has(&id) {
            volumes::release(&self.volumes, &id, &mounts, true);
        }
        created
    }

    /// Stores a container on disk and adds it to the table.
    fn store(
        &self,
        mut spec: ContainerSpec,
        image: Image,
        process: Process,
        health: Option<HealthCheck>,
    ) -> Result<ContainerInfo, RuntimeError> {
        let files = files::take(&mut spec);
        let labels = image.config.config().as_ref().and_then(|c| c.labels().clone());
        let labels = labels.into_iter().flatten().collect();
        let (image_id, created) = (image.id, Utc::now());
        let stored = Stored { spec, image_id, process, health, labels, created };
        let container = Arc::new(self.container(stored));
        // The name is reserved, since the disk may be slow. Only requests for the same name are
        // refused meanwhile.
        let stored = container.stored();
        let reserved = self.table.reserve(container.id(), &stored.spec.name)?;
        let dirs = &container.dirs;
        let written = private_directory(&dirs.data)
            .and_then(|()| write_durable_json(&dirs.container(), &*stored))
            .and_then(|()| memory::store(dirs, &files))
            .and_then(|()| image_mounts::hold(&self.images, &stored.spec))
            .and_then(|()| Ok(self.images.hold(&stored.image_id, container.id())?));
        if let Err(e) = written {
            let _ = image_mounts::release(&self.images, container.id(), &stored.spec.mounts);
            // The next daemon deletes what remains. The first error is reported.
            let _ = memory::release(dirs).and_then(|()| remove_tree(&dirs.bundle));
            let _ = remove_tree(&dirs.data);
            return Err(e);
        }
        self.table.insert(Arc::clone(&container));
        drop(reserved);
        self.events.publish(&container, "create", &[]);
        Ok(self.info(&container))
    }

    /// A container that was never started.
    pub(crate) fn container(&self, stored: Stored) -> Container {
        let id = stored.spec.id.clone();
        let dirs =
            Dirs { data: self.config.data_root.join(&id), bundle: self.config.exec_root.join(&id) };
        let parent = stored.spec.cgroup_parent.as_ref().unwrap_or(&self.config.cgroup_parent);
        let cgroup = match parent.trim_matches('/') {
            "" => format!("/{id}"),
            parent => format!("/{parent}/{id}"),
        };
        Container {
            id,
            dirs,
            stored: RwLock::new(Arc::new(stored)),
            cgroup,
            life: watch::Sender::new(Lifecycle::created()),
            health: watch::Sender::new(None),
            clients: Default::default(),
            busy: Default::default(),
            starting: Default::default(),
            signals: Default::default(),
            root: Default::default(),
            removing: Default::default(),
        }
    }

    fn info(&self, container: &Container) -> ContainerInfo {
        let mounts = volumes::mount_points(&self.volumes, &container.stored().spec.mounts);
        info(container, mounts)
    }
}

fn info(container: &Container, mounts: Vec<MountPoint>) -> ContainerInfo {
    let life = container.life.borrow().clone();
    let Stored { spec, image_id, process, health, created, .. } =
        Stored::clone(&container.stored());
    let finished_at = life.finished_at();
    let running = life.running();
    let mut last_health = container.health.borrow().clone();
    if let Some(last) = last_health.as_mut().filter(|_| !running || life.paused) {
        last.status = HealthStatus::Unhealthy;
    }
    ContainerInfo {
        id: spec.id.clone(),
        name: spec.name.clone(),
        image_id,
        image: spec.image.clone(),
        command: process.args,
        created,
        pid: life.started.as_ref().filter(|_| running).map(|s| s.pid),
        started_at: life.started.map(|s| s.started_at),
        finished_at,
        state: life.state,
        paused: life.paused,
        oom_kills: life.oom_kills,
        restarting: life.restarting,
        labels: spec.labels.clone(),
        directory: container.dirs.data.clone(),
        log_path: match spec.log.driver {
            LogDriver::JsonFile => container.dirs.log(container.id()),
            _ => PathBuf::new(),
        },
        health_check: health,
        health: last_health,
        mounts,
        spec,
    }
}

/// Waits until a container is not running. Returns also if it was started again meanwhile.
pub(crate) async fn ended(container: &Container) {
    let mut life = container.life.subscribe();
    let ends = life.borrow_and_update().ends;
    // This cannot fail: the container owns the sender, and the caller holds the container.
    let _ = life.wait_for(|life| !life.running() || life.ends != ends).await;
}

/// Runs blocking work on tokio's blocking threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    match spawn_blocking(work).await {
        Ok(result) => result,
        Err(e) => Err(RuntimeError::Io {
            action: "finish",
            path: "a blocking task".into(),
            source: io::Error::other(e),
        }),
    }
}

/// Runs work to completion even if the caller is cancelled.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, RuntimeError>> + Send + 'static,
) -> Result<T, RuntimeError> {
    match spawn_to_end(work).await {
        Ok(result) => result,
        Err(e) => Err(RuntimeError::Io {
            action: "finish",
            path: "a task".into(),
            source: io::Error::other(e),
        }),
    }
}

/// Creates a directory that only root and its group may enter (Docker's mode): logs and
/// configurations of containers may contain secrets.
fn private_directory(directory: &Path) -> Result<(), RuntimeError> {
    fs::create_dir_all(directory).at("create", directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o710))
        .at("set the mode of", directory)
}

/// A start error with the container's short id.
pub(crate) fn start_error(container: &Container, failure: Failure) -> RuntimeError {
    let (step, Failure { reason, code }) = (failure.step(), failure);
    RuntimeError::Start { id: short_id(container.id()).to_owned(), reason, code, step }
}

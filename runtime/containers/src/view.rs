//! Opens the files of a container for the daemon.
//!
//! Those of a running container are opened through its first process, with all its mounts. The root
//! of a stopped one is mounted for the time of the access, with its volumes, binds, and the files of
//! its networks. It can be neither started nor removed meanwhile. Each access has a thread of its
//! own, since a client may set its pace.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_images::{Image, Rootfs, in_own_thread};

use crate::error::{IoContext, RuntimeError};
use crate::image_mounts;
use crate::info::ContainerState;
use crate::isolate::{self, Bind};
use crate::monitor;
use crate::mount::{self, Mount};
use crate::network_files::network_files;
use crate::runtime::{Container, Shared, blocking, ended, run_to_completion};
use crate::volumes;
use crate::workdir;

/// Which files are needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// All that the container's processes see.
    Mounts,
    /// Only those of its root file system.
    Root,
}

/// The files of a container.
pub(crate) struct View {
    pub(crate) rootfs: Rootfs,
    /// Keeps the mounts of a stopped container.
    _namespace: Option<File>,
}

/// Runs blocking work on a container's files. It continues if the caller is cancelled.
pub(crate) async fn with_files<T: Send + 'static>(
    shared: Arc<Shared>,
    container: Arc<Container>,
    reach: Reach,
    work: impl FnOnce(&View) -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    run_to_completion(async move {
        let mut busy = None;
        loop {
            if let Some(pid) = first_process(&container).await {
                let (own, it) = (Arc::clone(&shared), Arc::clone(&container));
                match blocking(move || View::of_running(&own, &it, pid, reach)).await? {
                    Some(view) => {
                        drop(busy);
                        return in_own_thread(move || work(&view)).await;
                    }
                    // The process has just ended.
                    None => ended(&container).await,
                }
            } else if busy.is_none() {
                busy = Some(container.busy.lock().await);
            } else {
                break;
            }
        }
        if !shared.table.has(container.id()) {
            return Err(RuntimeError::NotFound { reference: container.id().to_owned() });
        }
        let (own, it) = (Arc::clone(&shared), Arc::clone(&container));
        in_own_thread(move || {
            let result = View::of_stopped(&own, &it, reach).and_then(|view| work(&view));
            if let Err(error) = monitor::unmount(&own, &it) {
                tracing::warn!(
                    container = it.id(), %error,
                    "cannot unmount a container's root file system and volumes"
                );
            }
            result
        })
        .await
    })
    .await
}

/// Process id of a container's first process. `None` if the container does not run.
pub(crate) async fn first_process(container: &Container) -> Option<i32> {
    let mut life = container.life.subscribe();
    // A container that was starting when the daemon found it gets its start record a little later.
    let known = life
        .wait_for(|life| life.state != ContainerState::Running || life.started.is_some())
        .await
        .ok()?;
    let running = known.state == ContainerState::Running;
    known.started.as_ref().filter(|_| running).map(|started| started.pid)
}

/// The image of a container.
pub(crate) fn image_of(shared: &Shared, container: &Container) -> Result<Image, RuntimeError> {
    Ok(shared.images.resolve_held(&container.stored().image_id)?)
}

impl View {
    /// `None` if the process has ended.
    fn of_running(
        shared: &Shared,
        container: &Container,
        pid: i32,
        reach: Reach,
    ) -> Result<Option<View>, RuntimeError> {
        if reach == Reach::Root {
            // It is mounted as long as the container runs.
            let root = shared.images.prepare(&image_of(shared, container)?, container.id())?;
            let rootfs = Rootfs::open(&root).at("open", &root)?;
            return Ok(Some(View { rootfs, _namespace: None }));
        }
        let root = PathBuf::from(format!("/proc/{pid}/root"));
        let rootfs = match Rootfs::open(&root) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) if e.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            other => other.at("open", &root)?,
        };
        // The number may belong to another process by now.
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        Ok(cgroups.contains(container.id()).then_some(View { rootfs, _namespace: None }))
    }

    /// The caller must unmount root and volumes afterwards, even after an error.
    fn of_stopped(
        shared: &Shared,
        container: &Container,
        reach: Reach,
    ) -> Result<View, RuntimeError> {
        let root = shared.images.prepare(&image_of(shared, container)?, container.id())?;
        if reach == Reach::Root {
            let rootfs = Rootfs::open(&root).at("open", &root)?;
            return Ok(View { rootfs, _namespace: None });
        }
        let stored = container.stored();
        let spec = &stored.spec;
        mount::check_sources(&spec.mounts)?;
        if container.life.borrow().state == ContainerState::Created {
            // Clients copy files into it before the first start, which would create it.
            workdir::make(spec, &stored.process.cwd, &root)?;
        }
        let bundle = &container.dirs.bundle;
        fs::create_dir_all(bundle).at("create", bundle)?;
        let mut volumes = volumes::attach(&shared.volumes, &container.dirs, spec, &root)?;
        volumes.extend(image_mounts::attach(&shared.images, &container.dirs, spec)?);
        let mut files = network_files(spec, &container.dirs.data, &root, &volumes)?;
        // They are written at the first start.
        files.retain(|(source, _)| source.exists());
        let mut binds = binds(&spec.mounts, &volumes);
        let mounts = binds.len();
        binds.extend(files.iter().map(|(source, target)| Bind {
            source,
            target,
            read_only: false,
            recursive: false,
        }));
        // Their places may be on a tmpfs, whose directories are gone.
        let opened = isolate::open_with(&root, &binds)
            .or_else(|_| isolate::open_with(&root, &binds[..mounts]));
        let (rootfs, namespace) = opened.at("mount volumes in", &root)?;
        Ok(View { rootfs, _namespace: Some(namespace) })
    }
}

/// The files of the host in a container, parents first. `volumes` has the path of each volume and
/// image, by its index in `mounts`.
fn binds<'a>(mounts: &'a [Mount], volumes: &'a BTreeMap<usize, PathBuf>) -> Vec<Bind<'a>> {
    let one = |(n, mount): (usize, &'a Mount)| match mount {
        Mount::Bind { source, target, read_only, options } => {
            let recursive = !options.non_recursive;
            Some(Bind { source, target, read_only: *read_only, recursive })
        }
        Mount::Volume(volume) => {
            let (target, read_only) = (&volume.target, volume.read_only);
            Some(Bind { source: volumes.get(&n)?, target, read_only, recursive: true })
        }
        Mount::Image(image) => {
            let (source, target) = (volumes.get(&n)?, &image.target);
            Some(Bind { source, target, read_only: true, recursive: true })
        }
        // Its files are gone.
        Mount::Tmpfs { .. } => None,
    };
    let mut binds: Vec<Bind<'a>> = mounts.iter().enumerate().filter_map(one).collect();
    binds.sort_by_key(|bind| bind.target.components().count());
    binds
}

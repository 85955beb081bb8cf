//! Starts a container: writes its bundle, then starts its shim.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_common::short_id;
use shoal_options::{Ulimit, capabilities, check_sysctl};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::app_armor;
use crate::attach;
use crate::cdi;
use crate::controllers::discard_limits;
use crate::device_filter::device_filter;
use crate::devices;
use crate::disk::{read_json, remove_file, write_atomic, write_json};
use crate::disk_limits::disk_limits;
use crate::error::{IoContext, RuntimeError};
use crate::files;
use crate::health::Health;
use crate::image_mounts;
use crate::info::ContainerState;
use crate::late_binds::late_binds;
use crate::lifecycle::Recovered;
use crate::limits;
use crate::memory;
use crate::monitor;
use crate::mount;
use crate::mount_targets;
use crate::namespaces;
use crate::network_files::network_files;
use crate::oci;
use crate::privileges;
use crate::propagation::propagation_changes;
use crate::runtime::{Container, Shared, Stored, blocking, start_error};
use crate::seccomp::program;
use crate::shim::{LogSource, ShimConfig};
use crate::spec::{ContainerSpec, HOST_NETNS, Namespace};
use crate::user;
use crate::volumes;
use crate::wire::{Failure, Reply};
use crate::workdir;

/// Time limit for a shim to start a container. It normally takes 0.1 s.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the end of a failed shim.
const END: Duration = Duration::from_secs(10);
/// Minimum memory limit in bytes (Docker's value). No container starts with less.
const MIN_MEMORY: i64 = 6 << 20;

/// Checks everything that does not depend on the image.
pub(crate) fn check(spec: &ContainerSpec) -> Result<(), RuntimeError> {
    let invalid = |field, reason: String| Err(RuntimeError::Invalid { field, reason });
    let hex = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
    if spec.id.len() != 64 || !spec.id.bytes().all(hex) {
        return invalid("id", format!("{:?} is not 64 hex digits", spec.id));
    }
    check_name(&spec.name)?;
    capabilities(&spec.cap_add, &spec.cap_drop)
        .map_err(|reason| RuntimeError::Invalid { field: "capabilities", reason })?;
    if spec.memory.is_some_and(|m| m < MIN_MEMORY) {
        return invalid("memory limit", "minimum memory limit allowed is 6MB".to_owned());
    }
    if spec.swap.is_some() && spec.memory.is_none() {
        let reason = "swap can only be limited together with memory";
        return invalid("swap limit", reason.to_owned());
    }
    if spec.swappiness.is_some_and(|s| s > 100) {
        return invalid("swappiness", "must be from 0 to 100".to_owned());
    }
    if spec.nano_cpus.is_some_and(|n| n <= 0) {
        return invalid("CPU limit", "must be more than 0".to_owned());
    }
    if spec.oom_score_adj.is_some_and(|o| !(-1000..=1000).contains(&o)) {
        return invalid("OOM score", "range for oom score adj is [-1000, 1000]".to_owned());
    }
    spec.ulimits
        .iter()
        .try_for_each(Ulimit::check)
        .map_err(|reason| RuntimeError::Invalid { field: "ulimit", reason })?;
    spec.sysctls
        .iter()
        .try_for_each(|(name, value)| check_sysctl(name, value))
        .map_err(|reason| RuntimeError::Invalid { field: "sysctl", reason })?;
    let hostname = spec.hostname.as_deref().unwrap_or("x");
    if hostname.is_empty() || hostname.len() > 64 || hostname.contains(['/', '\n']) {
        let reason = format!("{hostname:?} must have 1 to 64 characters, no '/' and no line break");
        return invalid("host name", reason);
    }
    if spec.hosts.iter().any(|(_, name)| name.contains(['\n', '#']) || name.is_empty()) {
        return invalid("hosts entry", "a name is empty or has a line break or '#'".to_owned());
    }
    limits::check(spec)?;
    devices::check(spec)?;
    namespaces::check(spec)?;
    mount::check(&spec.mounts)?;
    files::check(spec)
}

/// Checks a container's name.
pub(crate) fn check_name(name: &str) -> Result<(), RuntimeError> {
    let bytes = name.as_bytes();
    let inner = |b: &u8| b.is_ascii_alphanumeric() || b"_.-".contains(b);
    if bytes.len() < 2 || !bytes[0].is_ascii_alphanumeric() || !bytes.iter().all(inner) {
        let reason = format!("({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed");
        return Err(RuntimeError::Invalid { field: "name", reason });
    }
    Ok(())
}

/// Starts a container and the task that watches it. Then connects the clients that were attached
/// before; after a failed start, their streams end.
pub(crate) async fn start(
    shared: Arc<Shared>,
    container: Arc<Container>,
) -> Result<(), RuntimeError> {
    let _busy = container.busy.lock().await;
    if container.running() {
        return Err(RuntimeError::AlreadyRunning { id: container.id().to_owned() });
    }
    if !shared.table.has(container.id()) {
        return Err(RuntimeError::NotFound { reference: container.id().to_owned() });
    }
    if container.removing.load(Ordering::Relaxed) {
        let reason = "container is marked for removal and cannot be started".to_owned();
        return Err(start_error(&container, Failure::of_setup(reason)));
    }
    drop(container.root.lock().await);
    let _starting = container.starting.write().await;
    let clients = attach::waiting(&container);
    let result = launch(&shared, &container, clients.len()).await;
    let (own, it) = (Arc::clone(&shared), Arc::clone(&container));
    match result {
        Ok(()) => {
            let started = blocking(move || read_json(&it.dirs.started())).await;
            let started = started.unwrap_or_else(|error| {
                tracing::error!(
                    container = container.id(), %error,
                    "cannot read when a container was started"
                );
                None
            });
            let found = Recovered { state: ContainerState::Running, started, paused: false };
            let health = container.stored().health.as_ref().map(|_| Health::default());
            container.health.send_replace(health);
            container.life.send_modify(|life| {
                life.apply(found);
                shared.events.publish(&container, "start", &[]);
            });
            for client in clients {
                shoal_common::spawn(client.connect_awaited(Arc::clone(&container)));
            }
            shoal_common::spawn(monitor::watch(shared, Arc::clone(&container)));
            Ok(())
        }
        Err(e) => {
            // Reads what the shim has recorded. If it recorded nothing, the container's state is
            // unchanged.
            let recovered = blocking(move || {
                let found = monitor::recover(&own, &it)?;
                if found.state != ContainerState::Running
                    && let Err(error) = monitor::unmount(&own, &it)
                {
                    tracing::warn!(
                        container = it.id(), %error,
                        "cannot unmount a container's root file system and volumes"
                    );
                }
                Ok(found)
            });
            match recovered.await {
                Ok(found) => {
                    let hangs = found.state == ContainerState::Running;
                    container.life.send_modify(|life| life.apply(found));
                    if hangs {
                        shoal_common::spawn(monitor::watch(shared, Arc::clone(&container)));
                    }
                }
                Err(error) => {
                    tracing::error!(
                        container = container.id(), %error,
                        "cannot determine whether a container runs"
                    );
                }
            }
            Err(e)
        }
    }
}

/// Starts the shim, which waits for this number of clients before it reads output.
async fn launch(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
    clients: usize,
) -> Result<(), RuntimeError> {
    let (own, it) = (Arc::clone(shared), Arc::clone(container));
    let lock = blocking(move || prepare(&own, &it, clients)).await?;
    let mut shim = spawn(shared, container, lock)?;
    let report = shim.stdout.take().expect("standard output was asked for");
    let mut line = String::new();
    let mut reader = BufReader::new(report);
    let read = tokio::time::timeout(START_TIMEOUT, reader.read_line(&mut line)).await;
    let reply = match read {
        Ok(Ok(_)) => serde_json::from_str(&line).unwrap_or_else(|_| {
            let log = container.dirs.shim_log();
            let reason = format!(
                "the shim exited without reporting a result; see its log {}",
                log.display()
            );
            Reply::Failed(Failure::of_setup(reason))
        }),
        Ok(Err(e)) => Reply::Failed(Failure::of_setup(e.to_string())),
        Err(_) => {
            shim.start_kill().at("kill the shim in", &container.dirs.bundle)?;
            let reason = format!("the shim did not respond within {} s", START_TIMEOUT.as_secs());
            Reply::Failed(Failure::of_setup(reason))
        }
    };
    match reply {
        Reply::Ok | Reply::Running(_) => {
            // Reaps the shim when it ends.
            shoal_common::spawn(async move { drop(shim.wait().await) });
            Ok(())
        }
        Reply::Failed(failure) => {
            // A shim that is blocked in the kernel is reaped in the background.
            if tokio::time::timeout(END, shim.wait()).await.is_err() {
                shoal_common::spawn(async move { drop(shim.wait().await) });
            }
            Err(start_error(container, failure))
        }
    }
}

/// Mounts the root file system and writes the bundle. Returns the lock for the shim.
fn prepare(shared: &Shared, container: &Container, clients: usize) -> Result<File, RuntimeError> {
    let (dirs, stored) = (&container.dirs, container.stored());
    let (spec, process) = (&stored.spec, &stored.process);
    let failed = |reason: String| start_error(container, Failure::of_setup(reason));
    let lock = dirs
        .lock_with_timeout()?
        .ok_or_else(|| RuntimeError::AlreadyRunning { id: spec.id.clone() })?;
    mount::check_sources(&spec.mounts)?;
    check_netns(spec)?;
    check_parameters(spec)?;
    memory::check(dirs, &spec.id, &spec.files)?;
    let image = shared.images.resolve_held(&stored.image_id)?;
    let rootfs = match spec.temporary {
        true => shared.images.prepare_temporary(&image, &spec.id)?,
        false => shared.images.prepare(&image, &spec.id)?,
    };
    shoal_images::complete_root(&rootfs)?;
    check_targets(spec, &rootfs)?;
    let mut volumes = volumes::attach(&shared.volumes, dirs, spec, &rootfs)?;
    volumes.extend(image_mounts::attach(&shared.images, dirs, spec)?);
    let user = user::resolve_in(&rootfs, &process.user, &spec.groups).map_err(failed)?;
    let capabilities = privileges::capabilities_of(spec)?;
    let cwd = workdir::make(spec, &process.cwd, &rootfs)?;
    let host_network = spec.netns.as_deref().is_some_and(is_own_network);
    let of_host = if host_network { fs::read_to_string("/etc/hosts").ok() } else { None };
    write_atomic(&dirs.data.join("hosts"), oci::hosts(spec, of_host).as_bytes())?;
    let hostname = namespaces::hostname(spec);
    write_atomic(&dirs.data.join("hostname"), format!("{hostname}\n").as_bytes())?;
    if let Some(text) = &spec.resolv_conf {
        write_atomic(&dirs.data.join("resolv.conf"), text.as_bytes())?;
    }
    for name in ["hosts", "hostname", "resolv.conf"] {
        world_readable(&dirs.data.join(name))?;
    }
    let app_armor = app_armor::for_start(spec);
    let joined = namespaces::joined(shared, spec).map_err(failed)?;
    let edits =
        cdi::edits(&shared.config.cdi_directories, &spec.device_requests).map_err(failed)?;
    let unified = !shared.cgroups.hybrid();
    // The host may have had more controllers when the container was created.
    let mut enforced = spec.clone();
    discard_limits(&shared.missing_controllers, &mut enforced);
    enforced.devices.extend(edits.devices());
    let devices = devices::find(&enforced).map_err(failed)?;
    let mut limits = limits::limits(&enforced, unified);
    limits.extend(disk_limits(&enforced, unified).map_err(failed)?);
    let parts = oci::Parts {
        spec,
        process,
        identity: oci::Identity { user: &user, capabilities: &capabilities, app_armor },
        rootfs: &rootfs,
        cgroup: &container.cgroup,
        network_files: &network_files(spec, &dirs.data, &rootfs, &volumes)?,
        volumes: &volumes,
        files: &dirs.files(),
        devices: &devices,
        joined,
        unified,
        v1_nodes: &shared.cgroups.v1_nodes(&container.cgroup),
        host_network,
        cwd: if cwd.is_some() { "/" } else { &process.cwd },
    };
    let filter = privileges::system_calls(spec, &shared.config.defaults.seccomp, &capabilities)?;
    let file = dirs.bundle.join(program::FILE);
    if filter.is_null() {
        remove_file(&file)?;
    } else {
        let program = program::translate(&filter)
            .map_err(|reason| RuntimeError::Invalid { field: "seccomp profile", reason })?;
        write_atomic(&file, &program)?;
    }
    let mut config = edits.added_to(oci::config(&parts));
    let late_binds = late_binds(spec, joined);
    let nests = mount_targets::secure(&rootfs, &dirs.bundle, &mut config, &late_binds)?;
    write_json(&dirs.bundle.join("config.json"), &config)?;
    let text = |words: &[std::ffi::OsString]| {
        words.iter().map(|w| w.to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    let leases = crate::Leases::beside(&shared.config.exec_root);
    let written = volumes::volumes(&spec.mounts).filter(|volume| !volume.read_only);
    let of_volumes = written.map(|volume| (volume.name.clone(), leases.path(&volume.name)));
    let of_storage =
        spec.storage_lease.iter().map(|name| ("shared storage".to_owned(), leases.path(name)));
    let shim = ShimConfig {
        id: spec.id.clone(),
        data: dirs.data.clone(),
        cgroup: container.cgroup.clone(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        stdin_once: spec.stdin_once,
        attachments: clients,
        log: spec.log.clone(),
        source: log_source(&stored),
        // In another PID namespace there already is a first process, which reaps orphans.
        init: spec.init.unwrap_or(shared.config.defaults.init) && spec.pid == Namespace::Own,
        cwd,
        exec_command: text(&shared.config.exec_command),
        open_files: shared.config.open_files,
        propagation_changes: propagation_changes(&spec.mounts)?,
        late_binds,
        nests,
        device_filter: unified.then(|| device_filter(&devices.rules)),
        limits,
        shares_pids: spec.pid != Namespace::Own,
        isolated: spec.netns.is_none(),
        temporary: spec.temporary,
        last_end: container.life.borrow().finished_at(),
        leases: of_volumes.chain(of_storage).collect(),
    };
    write_json(&dirs.bundle.join("shim.json"), &shim)?;
    dirs.delete_last_run()?;
    Ok(lock)
}

/// Information about a container that log drivers add to entries.
fn log_source(stored: &Stored) -> LogSource {
    let Stored { spec, process, labels, .. } = stored;
    // Docker's default tag for drivers that need one.
    let default =
        || if spec.log.driver.remote() { short_id(&spec.id).to_owned() } else { String::new() };
    let labels = labels.iter().chain(&spec.labels).map(|(k, v)| (k.clone(), v.clone())).collect();
    LogSource {
        id: spec.id.clone(),
        name: spec.name.clone(),
        image: spec.image.clone(),
        image_id: stored.image_id.clone(),
        command: process.args.join(" "),
        created: stored.created,
        tag: spec.log.tag.clone().unwrap_or_else(default),
        attributes: spec.log.attributes.of(&labels, &process.env),
    }
}

/// Whether this is the network namespace of the current process.
fn is_own_network(netns: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path).map(|m| (m.dev(), m.ino())).ok();
    inode(netns).is_some_and(|other| inode(Path::new(HOST_NETNS)) == Some(other))
}

/// Checks that the network parameters exist on this kernel. libcontainer's error does not name a
/// missing one.
fn check_parameters(spec: &ContainerSpec) -> Result<(), RuntimeError> {
    let names: Vec<&String> = spec.sysctls.keys().filter(|name| name.starts_with("net.")).collect();
    if names.is_empty() {
        return Ok(());
    }
    // A new namespace has no parameters that this process's namespace lacks.
    let netns = spec.netns.as_deref().unwrap_or(Path::new(HOST_NETNS));
    let file = File::open(netns).at("open", netns)?;
    let absent = |name: &&&String| !Path::new("/proc/sys").join(name.replace('.', "/")).exists();
    let find_absent = || {
        // Changes only the namespace of this thread, which ends afterwards.
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok::<_, rustix::io::Errno>(names.iter().find(absent).map(|name| (**name).clone()))
    };
    let found = thread::scope(|scope| scope.spawn(find_absent).join());
    match found.unwrap_or(Ok(None)).at("enter", netns)? {
        None => Ok(()),
        Some(name) => {
            let reason = format!("this kernel does not support '{name}' in containers");
            Err(RuntimeError::Invalid { field: "sysctl", reason })
        }
    }
}

fn check_netns(spec: &ContainerSpec) -> Result<(), RuntimeError> {
    if let Some(netns) = &spec.netns
        && !netns.exists()
    {
        let reason = format!("{} does not exist", netns.display());
        return Err(RuntimeError::Invalid { field: "network namespace", reason });
    }
    Ok(())
}

/// Checks that no file has a directory of the image as target. libcontainer's error would not name
/// the cause.
fn check_targets(spec: &ContainerSpec, rootfs: &Path) -> Result<(), RuntimeError> {
    let directory = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(rootfs, directory, Mode::empty()).at("open", rootfs)?;
    for target in spec.files.iter().map(|f| &f.target) {
        let hidden = spec.mounts.iter().any(|m| target.starts_with(m.target()));
        let inside = ResolveFlags::IN_ROOT;
        if !hidden && openat2(&root, target, directory, Mode::empty(), inside).is_ok() {
            let reason = format!("{} is a directory in the image", target.display());
            return Err(RuntimeError::Invalid { field: "file", reason });
        }
    }
    Ok(())
}

/// Makes a file readable for the container's users. Temporary files are created private.
fn world_readable(path: &Path) -> Result<(), RuntimeError> {
    use std::os::unix::fs::PermissionsExt;
    match fs::set_permissions(path, fs::Permissions::from_mode(0o644)) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.at("set the mode of", path),
    }
}

fn spawn(shared: &Shared, container: &Container, lock: File) -> Result<Child, RuntimeError> {
    let path = container.dirs.shim_log();
    let log = File::options().create(true).append(true).open(&path).at("open", &path)?;
    let invalid =
        |reason: &str| RuntimeError::Invalid { field: "shim command", reason: reason.into() };
    let [program, args @ ..] = shared.config.shim_command.as_slice() else {
        return Err(invalid("it is empty"));
    };
    Command::new(shared.shim.path())
        .arg0(program)
        .args(args)
        .arg("--bundle")
        .arg(&container.dirs.bundle)
        // The lock is passed on locked, so that it is never free while the shim is alive.
        .stdin(lock)
        .stdout(Stdio::piped())
        .stderr(log)
        .env_clear()
        // The shim's threads allocate little. By default glibc creates an arena for each of them.
        .env("MALLOC_ARENA_MAX", "1")
        .spawn()
        .at("start the shim", Path::new(program))
}

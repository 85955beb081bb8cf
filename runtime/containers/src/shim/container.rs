//! Creates, starts and deletes the container with libcontainer. Callers must be single-threaded.

use shoal_common::{chain, unless_missing};
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Uid, fchown};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Resource, getrlimit, set_dumpable_behavior};
use rustix::thread::CapabilitySet;
use serde_json::Value;

use super::ShimConfig;
use super::executor::{ContainerExecutor, failure, failure_with_cause};
use super::late_binds::LateBinds;
use super::nests::with_nests;
use super::notes::note;
use super::privileges::FinalPrivileges;
use super::propagation::MountCopies;
use super::{console, device_filter, loopback, nodes};
use crate::cgroup::Hierarchies;
use crate::disk::{read_json, write_json};
use crate::info::Stream;
use crate::wire::Failure;

/// libcontainer's files for a container, in a directory below [`STATE`]. An exec needs both.
pub(super) const STATE_FILES: [&str; 2] = ["state.json", "youki_config.json"];
/// Directory in the bundle for libcontainer's state.
pub(super) const STATE: &str = "state";
const CONSOLE: &str = "console.sock";
/// Maximum time to wait for the execution of the container's program, which may be on a slow disk.
const EXECUTION: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// A running container.
pub(super) struct Running {
    pub(super) pid: i32,
    pub(super) outputs: Vec<(Stream, OwnedFd)>,
    /// Its terminal, if it has one.
    pub(super) terminal: Option<OwnedFd>,
    /// The write end of its standard input, if that stays open.
    pub(super) stdin: Option<OwnedFd>,
    /// The read end of a pipe whose write end closes when the program is executed.
    executed: OwnedFd,
}

impl Running {
    /// Waits until the container's program is executed, or has failed to. Until then the kernel
    /// discards signals such as SIGTERM, since a first process without handlers ignores them.
    pub(super) fn wait_for_execution(&self) {
        let mut pipe = [PollFd::new(&self.executed, PollFlags::IN)];
        while poll(&mut pipe, Some(&EXECUTION)) == Err(Errno::INTR) {}
    }
}

/// Creates the container and starts it. The current directory is the bundle.
pub(super) fn start(config: &ShimConfig, cgroups: &Hierarchies) -> Result<Running, Failure> {
    let _oom_score = OomScore::save().map_err(|e| failure_of(&e))?;
    // A crash during an earlier start may have left libcontainer's state.
    remove_state().map_err(|e| failure_of(&e))?;
    fs::create_dir(STATE).map_err(|e| failure_of(&e))?;
    let bundle = std::env::current_dir().map_err(|e| failure_of(&e))?;
    let (uid, privileges) = adjust_config().map_err(|e| Failure::of_setup(chain(&*e)))?;
    let mut builder = ContainerBuilder::new(config.id.clone(), SyscallType::default())
        .with_root_path(bundle.join(STATE))
        .map_err(|e| failure_of(&e))?
        .with_executor(ContainerExecutor {
            init: config.init,
            cwd: config.cwd.clone(),
            probe: None,
            privileges: Some(Box::new(privileges)),
        });
    let mut outputs = Vec::new();
    let mut stdin = None;
    let mut listener = None;
    if config.tty {
        let path = bundle.join(CONSOLE);
        listener = Some(listen(Path::new(CONSOLE)).map_err(|e| failure_of(&e))?);
        builder = builder.with_console_socket(Some(path));
    } else {
        let (read, write) = pipe_of(uid).map_err(|e| failure_of(&e))?;
        builder = builder.with_stdout(write);
        outputs.push((Stream::Stdout, read));
        let (read, write) = pipe_of(uid).map_err(|e| failure_of(&e))?;
        builder = builder.with_stderr(write);
        outputs.push((Stream::Stderr, read));
        if config.open_stdin {
            let (read, write) = pipe_of(uid).map_err(|e| failure_of(&e))?;
            builder = builder.with_stdin(read);
            stdin = Some(write);
        } else {
            builder = builder.with_stdin(File::open("/dev/null").map_err(|e| failure_of(&e))?);
        }
    }
    // Every process of the container starts in its version 2 cgroup. So BPF programs attached to a
    // parent cgroup apply to all of them, and the cgroup namespace has the correct root.
    let cgroup_guard = cgroups.hybrid().then(|| CgroupGuard::enter(cgroups, &config.cgroup));
    let cgroup_guard = cgroup_guard.transpose().map_err(|e| failure_of(&e))?;
    let copies = MountCopies::create(&config.propagation_changes).map_err(|e| failure_of(&e))?;
    let late_binds = LateBinds::open(&config.late_binds)
        .map_err(|e| Failure::of_setup(format!("cannot open the source of a mount: {e}")))?;
    let (executed, executing) = pipe_with(PipeFlags::CLOEXEC).map_err(|e| failure_of(&e))?;
    // The container's init is a copy of this process. libcontainer hides it from the container's other
    // processes only if it joins a namespace.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).map_err(|e| failure_of(&e))?;
    let built = with_nests(&bundle, &config.nests, || {
        Ok(builder.as_init(&bundle).with_systemd(false).with_detach(true).build()?)
    });
    drop((cgroup_guard, executing));
    // A terminal comes by the console socket, so there is none here.
    let (mut container, _) = built.map_err(|e| failure_with_cause(&*e))?;
    let pid = container.pid().map(|p| p.as_raw());
    let pid = pid.ok_or_else(|| Failure::of_setup("libcontainer gave no process id"))?;
    if config.isolated {
        loopback::set_up(pid)
            .map_err(|e| Failure::of_setup(format!("cannot set up the loopback interface: {e}")))?;
    }
    nodes::make_usable(pid).map_err(|e| {
        Failure::of_setup(format!("cannot make the root's device nodes usable: {e}"))
    })?;
    late_binds
        .attach(pid)
        .map_err(|e| Failure::of_setup(format!("cannot make a bind mount: {e}")))?;
    copies
        .attach(pid)
        .map_err(|e| Failure::of_setup(format!("cannot set the propagation of a bind: {e}")))?;
    cgroups.write_limits(&config.cgroup, &config.limits).map_err(|e| failure_of(&e))?;
    if let Some(program) = config.device_filter.as_ref().filter(|program| !program.is_empty()) {
        device_filter::attach(&cgroups.v2_node(&config.cgroup), program)
            .map_err(|e| Failure::of_setup(format!("cannot limit the container's devices: {e}")))?;
    }
    let mut terminal = None;
    if let Some(listener) = listener {
        let side = console::receive(&listener).map_err(|e| failure_of(&e))?;
        outputs.push((Stream::Stdout, side.try_clone().map_err(|e| failure_of(&e))?));
        terminal = Some(side);
    }
    container.start().map_err(|e| failure(&chain(&e)))?;
    Ok(Running { pid, outputs, terminal, stdin, executed })
}

/// Deletes libcontainer's state of an ended container, and its cgroups.
///
/// libcontainer's own `delete` does no more than that for a container without hooks. But it fails
/// if the container has created cgroups, and reads the mount table once for each controller.
pub(super) fn delete(config: &ShimConfig, cgroups: &Hierarchies) {
    cgroups.kill(&config.cgroup);
    cgroups.remove(&config.cgroup);
    if let Err(e) = remove_state() {
        note("delete libcontainer's state", e);
    }
}

/// Creates a listening socket and replaces an older one at the same path. It listens before it gets
/// its name, since a refused connection means that the shim has ended.
pub(super) fn listen(path: &Path) -> io::Result<UnixListener> {
    let new = path.with_extension("new");
    unless_missing(fs::remove_file(&new))?;
    let listener = UnixListener::bind(&new)?;
    fs::rename(new, path)?;
    Ok(listener)
}

/// Creates a pipe that the container's user may open again through `/dev/stdout` and similar paths.
pub(super) fn pipe_of(uid: u32) -> io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    fchown(&read, Some(Uid::from_raw(uid)), None)?;
    Ok((read, write))
}

/// The user id in an OCI `process` object.
pub(super) fn uid_of(process: &Value) -> u32 {
    process["user"]["uid"].as_u64().and_then(|uid| u32::try_from(uid).ok()).unwrap_or(0)
}

/// Adjusts `config.json`, which the daemon writes before each start, to what this host allows.
/// Returns the user id and what the executor applies last.
fn adjust_config() -> Result<(u32, FinalPrivileges), Box<dyn Error>> {
    let path = Path::new("config.json");
    let mut config: Value = read_json(path)?.unwrap_or_default();
    adjust_process(&mut config["process"]);
    let privileges = FinalPrivileges::take(&mut config["process"])?;
    write_json(path, &config)?;
    Ok((uid_of(&config["process"]), privileges))
}

/// Adjusts an OCI `process` object to what this host allows. An OOM score below the shim's own and
/// limits above its own need a privilege. The kernel also has a global limit of open files.
pub(super) fn adjust_process(process: &mut Value) {
    // Always set: otherwise the process would inherit the score that protects daemon and shim.
    let wanted = process["oomScoreAdj"].as_i64().and_then(|score| i32::try_from(score).ok());
    process["oomScoreAdj"] = possible_oom_score(wanted.unwrap_or(0)).into();
    let capabilities = rustix::thread::capabilities(None);
    let raises = capabilities.is_ok_and(|c| c.effective.contains(CapabilitySet::SYS_RESOURCE));
    let files = fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|n| n.trim().parse().ok());
    for limit in process["rlimits"].as_array_mut().into_iter().flatten() {
        let name = limit["type"].as_str().unwrap_or_default().to_owned();
        let mut max: u64 = u64::MAX;
        if name == "RLIMIT_NOFILE" {
            max = files.unwrap_or(max);
        }
        if !raises {
            max = max.min(own_limit(&name).unwrap_or(max));
        }
        for kind in ["soft", "hard"] {
            let wanted = limit[kind].as_u64().unwrap_or(max);
            if wanted > max && wanted != u64::MAX {
                note(
                    "limit",
                    format!("{name}: {wanted} exceeds what this host allows; using {max}"),
                );
            }
            limit[kind] = wanted.min(max).into();
        }
    }
}

/// This process's hard limit; `None` if it is unlimited or unknown.
fn own_limit(name: &str) -> Option<u64> {
    let resource = match name {
        "RLIMIT_CORE" => Resource::Core,
        "RLIMIT_CPU" => Resource::Cpu,
        "RLIMIT_DATA" => Resource::Data,
        "RLIMIT_FSIZE" => Resource::Fsize,
        "RLIMIT_LOCKS" => Resource::Locks,
        "RLIMIT_MEMLOCK" => Resource::Memlock,
        "RLIMIT_MSGQUEUE" => Resource::Msgqueue,
        "RLIMIT_NICE" => Resource::Nice,
        "RLIMIT_NOFILE" => Resource::Nofile,
        "RLIMIT_NPROC" => Resource::Nproc,
        "RLIMIT_RSS" => Resource::Rss,
        "RLIMIT_RTPRIO" => Resource::Rtprio,
        "RLIMIT_RTTIME" => Resource::Rttime,
        "RLIMIT_SIGPENDING" => Resource::Sigpending,
        "RLIMIT_STACK" => Resource::Stack,
        _ => return None,
    };
    getrlimit(resource).maximum
}

pub(super) fn failure_of(error: &(impl Error + 'static)) -> Failure {
    Failure::of_setup(chain(error))
}

fn remove_state() -> io::Result<()> {
    unless_missing(fs::remove_dir_all(STATE)).map(drop)
}

/// Moves this process into another version 2 cgroup, and back on drop.
pub(super) struct CgroupGuard {
    home: std::path::PathBuf,
}

impl CgroupGuard {
    pub(super) fn enter(cgroups: &Hierarchies, path: &str) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let home = own.lines().find_map(|l| l.strip_prefix("0::")).unwrap_or("/");
        let node = cgroups.v2_node(path);
        fs::create_dir_all(&node)?;
        fs::write(node.join("cgroup.procs"), "0")?;
        Ok(Self { home: cgroups.v2_node(home) })
    }
}

impl Drop for CgroupGuard {
    fn drop(&mut self) {
        if let Err(e) = fs::write(self.home.join("cgroup.procs"), "0") {
            note("leave the container's cgroup", format!("{}: {e}", self.home.display()));
        }
    }
}

/// Restores this process's OOM score on drop, since libcontainer changes it.
pub(super) struct OomScore(String);

impl OomScore {
    const PATH: &str = "/proc/self/oom_score_adj";

    pub(super) fn save() -> io::Result<Self> {
        Ok(Self(fs::read_to_string(Self::PATH)?))
    }
}

impl Drop for OomScore {
    fn drop(&mut self) {
        if let Err(e) = fs::write(Self::PATH, self.0.trim()) {
            note(Self::PATH, e);
        }
    }
}

/// The OOM score that this process may set. A score below its own needs a privilege. This process's
/// score is restored on return.
fn possible_oom_score(wanted: i32) -> i32 {
    let Ok(saved) = OomScore::save() else { return wanted };
    let own = saved.0.trim().parse().unwrap_or(0);
    match fs::write(OomScore::PATH, wanted.to_string()) {
        Err(e) if e.raw_os_error() == Some(Errno::ACCESS.raw_os_error()) => own,
        _ => wanted,
    }
}

//! A container's whole life without a daemon: create, start, wait, delete. Shoal's shim is compared
//! with `runc run` and `crun run`. Each is one process that does all of this for a bundle: a
//! directory with an OCI configuration and a root file system.
//!
//! The bundles have the same content: namespaces, a control group, capabilities, mounts, and no
//! seccomp filter. They are in memory, so no time is spent on a disk.

use crate::{
    control::directory,
    report::{Aim, Row, middle},
    usage::cpu_seconds_of_children,
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Outcome, busybox};
use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

/// Number of containers in a run. The kernel counts CPU time in steps of 10 ms.
const CONTAINERS: u32 = 20;
const CPU_AIM: f64 = 0.7;
const WALL_AIM: f64 = 1.1;
/// The bundle's directory on each host, where `/run` is in memory.
const BUNDLE: &str = "/run/bundle";
/// The containers' id.
const ID: &str = "bench";
/// Where a host has version 2 of the control groups if it uses version 1, too.
const SECOND_VERSION: &str = "/sys/fs/cgroup/unified";

/// The program that runs a bundle.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Runner {
    Shim,
    Runc,
    Crun,
}

/// Milliseconds for one container.
struct Times {
    cpu: f64,
    wall: f64,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(2).without_daemons().start()?;
    if Path::new(SECOND_VERSION).exists() {
        // crun refuses hosts where both versions have controllers.
        cluster.node(1).run(&["umount", SECOND_VERSION])?.ok()?;
    }
    let mut all = Vec::new();
    for _ in 0..runs {
        let ours = run(&cluster, 0, "shim")?;
        all.push((ours, [run(&cluster, 1, "runc")?, run(&cluster, 1, "crun")?]));
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let mut rows = Vec::new();
    for (index, name) in ["runc", "crun"].into_iter().enumerate() {
        let mut row = |kind: &str, time: fn(&Times) -> f64, most| {
            let pairs = all.iter().map(|(ours, peers)| [time(ours), time(&peers[index])]);
            let [ours, peer] = middle(pairs.collect())?;
            let what = format!("container with /bin/true run from a bundle, {kind} (peer: {name})");
            rows.push(Row { what, unit: "ms", ours, aim: Aim::RatioAtMost { peer, most } });
            anyhow::Ok(())
        };
        row("CPU time", |times| times.cpu, CPU_AIM)?;
        row("wall time", |times| times.wall, WALL_AIM)?;
    }
    Ok(rows)
}

/// Calls [`run_here`] on a host.
fn run(cluster: &Cluster, host: usize, runner: &str) -> anyhow::Result<Times> {
    let node = cluster.node(host);
    let mut bench = node.command(env::current_exe()?);
    let printed = Outcome::of(bench.args(["bundle", runner, node.cgroup()]))?.ok()?;
    let (cpu, wall) = printed.split_once(' ').context("shoal-bench printed one number")?;
    Ok(Times { cpu: cpu.parse()?, wall: wall.parse()? })
}

/// Runs containers one after another on this host. Prints the milliseconds of CPU and wall time for
/// each.
pub(crate) fn run_here(runner: Runner, cgroup: &str) -> anyhow::Result<()> {
    write_bundle(Path::new(BUNDLE), &format!("/{cgroup}/{ID}"))?;
    let program = match runner {
        Runner::Shim => env::current_exe()?.with_file_name("shoal"),
        Runner::Runc => directory()?.join("usr/sbin/runc"),
        Runner::Crun => PathBuf::from("crun"),
    };
    let container = || {
        let mut command = Command::new(&program);
        match runner {
            Runner::Shim => command.args(["shim", "--bundle", BUNDLE]),
            Runner::Runc | Runner::Crun => command.args(["run", "--bundle", BUNDLE, ID]),
        };
        Outcome::of(&mut command)?.ok()
    };
    // Not measured: the first container needs programs that are not in memory yet.
    container()?;
    let (start, before) = (Instant::now(), cpu_seconds_of_children()?);
    for _ in 0..CONTAINERS {
        container()?;
    }
    let (wall, cpu) = (start.elapsed().as_secs_f64(), cpu_seconds_of_children()? - before);
    let each = |seconds: f64| seconds * 1_000.0 / f64::from(CONTAINERS);
    println!("{} {}", each(cpu), each(wall));
    Ok(())
}

fn write_bundle(bundle: &Path, cgroup: &str) -> anyhow::Result<()> {
    let root = bundle.join("rootfs");
    if !root.exists() {
        for name in ["bin", "dev", "proc", "sys"] {
            fs::create_dir_all(root.join(name))?;
        }
        fs::copy(busybox()?, root.join("bin/busybox"))?;
        symlink("busybox", root.join("bin/true"))?;
    }
    fs::write(bundle.join("config.json"), configuration(&root, cgroup).to_string())?;
    // Shoal's daemon passes this to a shim besides the OCI configuration.
    let data = bundle.join("data");
    fs::create_dir_all(&data)?;
    let shim = json!({
        "id": ID, "data": data, "cgroup": cgroup, "tty": false, "open_stdin": false,
        "exec_command": [], "log": {},
    });
    fs::write(bundle.join("shim.json"), shim.to_string())?;
    Ok(())
}

/// The OCI configuration of a container as Docker creates it, without the parts that need a daemon.
fn configuration(root: &Path, cgroup: &str) -> Value {
    let capabilities = [
        "CAP_AUDIT_WRITE",
        "CAP_CHOWN",
        "CAP_DAC_OVERRIDE",
        "CAP_FOWNER",
        "CAP_FSETID",
        "CAP_KILL",
        "CAP_MKNOD",
        "CAP_NET_BIND_SERVICE",
        "CAP_NET_RAW",
        "CAP_SETFCAP",
        "CAP_SETGID",
        "CAP_SETPCAP",
        "CAP_SETUID",
        "CAP_SYS_CHROOT",
    ];
    let mount = |target: &str, kind: &str, options: &[&str]| -> Value {
        json!({ "destination": target, "type": kind, "source": kind, "options": options })
    };
    let devices = ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"];
    let mounts = [
        mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount("/dev/pts", "devpts", &devices),
        mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
        mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
    ];
    let namespaces = ["pid", "network", "ipc", "uts", "mount"].map(|kind| json!({ "type": kind }));
    let read_only = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
    json!({
        "ociVersion": "1.0.2",
        "process": {
            "terminal": false,
            "user": { "uid": 0, "gid": 0 },
            "args": ["/bin/true"],
            "env": ["PATH=/bin"],
            "cwd": "/",
            "capabilities": {
                "bounding": capabilities, "effective": capabilities, "permitted": capabilities,
            },
        },
        "root": { "path": root, "readonly": false },
        "hostname": ID,
        "mounts": mounts,
        "linux": {
            "cgroupsPath": cgroup,
            "namespaces": namespaces,
            "resources": { "devices": [{ "allow": false, "access": "rwm" }] },
            "maskedPaths": ["/proc/kcore", "/proc/keys", "/proc/timer_list"],
            "readonlyPaths": read_only,
        },
    })
}

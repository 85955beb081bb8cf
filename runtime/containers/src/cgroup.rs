//! Cgroups: finds the mounted hierarchies, joins the version 2 hierarchy, removes cgroups of ended
//! containers.
//!
//! On a hybrid host, libcontainer manages only the version 1 controllers. This module manages the
//! version 2 hierarchy, where BPF programs are attached. On a unified host, libcontainer manages
//! version 2.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use shoal_common::{Backoff, Mounts};

/// Number of attempts to remove a cgroup that still has dying processes, and the pause between
/// them: initial and maximum value.
const REMOVE_TRIES: u32 = 100;
const MIN_REMOVE_PAUSE: Duration = Duration::from_millis(1);
const MAX_REMOVE_PAUSE: Duration = Duration::from_millis(20);

/// Where hosts and containers have their cgroups.
pub(crate) const MOUNT_POINT: &str = "/sys/fs/cgroup";
/// The controllers of version 1 in which programs look for their limits and their usage.
const SHOWN: [&str; 6] = ["blkio", "cpu", "cpuacct", "cpuset", "memory", "pids"];

/// The cgroup hierarchies of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hierarchies {
    /// Mount point of version 2.
    pub(crate) v2: PathBuf,
    /// Mount points of the version 1 controllers; empty on a unified host.
    pub(crate) v1: Vec<PathBuf>,
}

impl Hierarchies {
    /// Reads the table of mounts.
    pub(crate) fn find() -> io::Result<Self> {
        hierarchies_in(&Mounts::read()?).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                "no cgroup2 file system is mounted; `shoal doctor` prints the command that mounts one",
            )
        })
    }

    /// Whether version 1 controllers are in use beside version 2.
    pub(crate) fn hybrid(&self) -> bool {
        !self.v1.is_empty()
    }

    /// Mount point of a controller of version 1. One with several is named like `cpu,cpuacct`.
    pub(crate) fn v1_root(&self, controller: &str) -> Option<&Path> {
        let has = |root: &&Path| name_of(root).split(',').any(|name| name == controller);
        self.v1.iter().map(PathBuf::as_path).find(has)
    }

    /// What a container sees of version 1: its own directories on the host, by their paths in the
    /// container. Controllers that are mounted together are there under each of their names.
    pub(crate) fn v1_nodes(&self, path: &str) -> BTreeMap<PathBuf, PathBuf> {
        let mut nodes = BTreeMap::new();
        for controller in SHOWN {
            let Some(root) = self.v1_root(controller) else { continue };
            for name in [controller, name_of(root)] {
                let node = root.join(path.trim_start_matches('/'));
                nodes.insert(Path::new(MOUNT_POINT).join(name), node);
            }
        }
        nodes
    }

    /// The container's directory in the version 2 hierarchy.
    pub(crate) fn v2_node(&self, path: &str) -> PathBuf {
        self.v2.join(path.trim_start_matches('/'))
    }

    /// Whether the kernel limits swap per cgroup. It does not without `CONFIG_MEMCG_SWAP`, or if
    /// swap accounting is disabled.
    pub(crate) fn counts_swap(&self) -> bool {
        let v1 = self.v1.iter().any(|m| m.join("memory.memsw.limit_in_bytes").exists());
        // The root cgroup of version 2 has no limit files; its children do.
        let counts = |node: PathBuf| node.join("memory.swap.max").exists();
        v1 || fs::read_dir(&self.v2).into_iter().flatten().flatten().any(|e| counts(e.path()))
    }

    /// Number of processes in the cgroup that the kernel's OOM killer ended.
    pub(crate) fn oom_kills(&self, path: &str) -> u64 {
        let path = path.trim_start_matches('/');
        let files = self
            .v1
            .iter()
            .map(|m| m.join(path).join("memory.oom_control"))
            .chain([self.v2.join(path).join("memory.events")]);
        files.filter_map(|f| fs::read_to_string(f).ok()).filter_map(|text| oom_count(&text)).sum()
    }

    /// Path of the cgroup below a container's own in which a further process starts; `None` if it
    /// starts in the container's own. A version 2 cgroup with controllers for those below it can
    /// have no processes itself. Systemd and Docker in a container make such ones. `init` is the
    /// container's first process.
    pub(crate) fn inner(&self, path: &str, init: i32) -> Option<String> {
        let controllers = self.v2_node(path).join("cgroup.subtree_control");
        if fs::read_to_string(controllers).ok()?.trim().is_empty() {
            return None;
        }
        below(&fs::read_to_string(format!("/proc/{init}/cgroup")).ok()?, path)
    }

    /// Whether a process is in the cgroup, or in one below it.
    pub(crate) fn has_processes(&self, path: &str) -> bool {
        let events = fs::read_to_string(self.v2_node(path).join("cgroup.events"));
        events.is_ok_and(|events| events.lines().any(|line| line == "populated 1"))
    }

    /// Kills all processes in the cgroup.
    pub(crate) fn kill(&self, path: &str) {
        // The file does not exist if the cgroup is already removed.
        let _ = fs::write(self.v2_node(path).join("cgroup.kill"), "1");
    }

    /// Removes a container's cgroup from every hierarchy, with the cgroups that a privileged
    /// container may have created below it.
    pub(crate) fn remove(&self, path: &str) {
        let path = path.trim_start_matches('/');
        for root in self.v1.iter().chain([&self.v2]) {
            remove_node(&root.join(path), shoal_common::remove_directories);
        }
    }
}

/// Mount point of the version 2 hierarchy: `/sys/fs/cgroup`, or `/sys/fs/cgroup/unified` on a
/// hybrid host.
pub fn v2_root() -> io::Result<PathBuf> {
    Ok(Hierarchies::find()?.v2)
}

/// Removes the parent cgroup of a runtime's containers from every hierarchy. It must be empty.
pub fn remove_parent(cgroup_parent: &str) -> io::Result<()> {
    let found = Hierarchies::find()?;
    let relative = cgroup_parent.trim_matches('/');
    if !relative.is_empty() {
        for root in found.v1.iter().chain([&found.v2]) {
            remove_node(&root.join(relative), |node| fs::remove_dir(node));
        }
    }
    Ok(())
}

/// Kills the processes in a cgroup and below it, and removes it from every hierarchy. Blocks until they
/// have ended, for some seconds at most.
pub fn kill_and_remove(path: &str) {
    if let Ok(found) = Hierarchies::find() {
        found.kill(path);
        found.remove(path);
    }
}

fn name_of(root: &Path) -> &str {
    root.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn remove_node(node: &Path, remove: fn(&Path) -> io::Result<()>) {
    let mut backoff = Backoff::new(MIN_REMOVE_PAUSE, MAX_REMOVE_PAUSE);
    for _ in 0..REMOVE_TRIES {
        match remove(node) {
            // EBUSY: a killed process has not ended yet.
            Err(e) if e.kind() == io::ErrorKind::ResourceBusy => sleep(backoff.advance()),
            _ => return,
        }
    }
    tracing::warn!(node = %node.display(), "cannot remove a cgroup: it still has processes");
}

/// Path of a process's version 2 cgroup relative to `path`, from its `/proc/PID/cgroup`.
fn below(cgroups: &str, path: &str) -> Option<String> {
    let own = cgroups.lines().find_map(|line| line.strip_prefix("0::"))?;
    own.strip_prefix(path)?.strip_prefix('/').map(str::to_owned)
}

/// The number of OOM kills in a cgroup's file of either version, or in `/proc/vmstat`.
pub(crate) fn oom_count(text: &str) -> Option<u64> {
    let count = text.lines().find_map(|l| l.strip_prefix("oom_kill "));
    count.and_then(|n| n.trim().parse().ok())
}

fn hierarchies_in(mounts: &Mounts) -> Option<Hierarchies> {
    let mut v2: Vec<PathBuf> = Vec::new();
    let mut v1 = Vec::new();
    for mount in mounts.iter() {
        match mount.file_system.as_str() {
            "cgroup2" => v2.push(mount.point.clone()),
            "cgroup" if !mount.options.contains("name=") => v1.push(mount.point.clone()),
            _ => {}
        }
    }
    // The version 2 hierarchy may be mounted several times. The usual mount points come first, then
    // the first one found.
    let usual = [MOUNT_POINT, "/sys/fs/cgroup/unified"];
    let best = usual.iter().map(PathBuf::from).find(|u| v2.contains(u));
    let v2 = best.or_else(|| v2.first().cloned())?;
    v1.dedup();
    // Such a host is unified for libcontainer, also if a VPN client has mounted `net_cls` for itself.
    if v2 == Path::new(MOUNT_POINT) {
        v1.clear();
    }
    Some(Hierarchies { v2, v1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_and_unified_hosts_are_distinguished() {
        let parse = |table: &str| hierarchies_in(&Mounts::parse(table));
        let hybrid = "1 0 0:1 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
            2 1 0:2 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
            3 1 0:3 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n\
            4 1 0:4 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = parse(hybrid).unwrap();
        assert_eq!(found.v2, Path::new("/sys/fs/cgroup/unified"));
        assert_eq!(found.v1, [Path::new("/sys/fs/cgroup/memory")]);
        let unified = "1 0 0:1 / /run/x rw - cgroup2 cgroup2 rw\n\
            2 0 0:1 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n\
            3 0 0:2 / /opt/vpn rw - cgroup net_cls rw,net_cls\n";
        let found = parse(unified).unwrap();
        assert!(!found.hybrid());
        assert_eq!(found.v2, Path::new("/sys/fs/cgroup"));
        assert_eq!(parse("1 0 0:1 / / rw - ext4 /dev/x rw\n"), None);
    }

    #[test]
    fn controllers_that_are_mounted_together_are_shown_under_each_name() {
        let v1 = ["/c/cpu,cpuacct", "/c/devices", "/c/memory"].map(PathBuf::from).into();
        let nodes = Hierarchies { v2: "/c/unified".into(), v1 }.v1_nodes("/shoal/x");
        let names: Vec<_> = nodes.keys().map(|path| name_of(path)).collect();
        assert_eq!(names, ["cpu", "cpu,cpuacct", "cpuacct", "memory"]);
        assert_eq!(nodes[Path::new("/sys/fs/cgroup/cpu")], Path::new("/c/cpu,cpuacct/shoal/x"));
    }

    #[test]
    fn the_cgroup_of_a_process_is_found_below_its_containers() {
        let below = |line: &str| below(&format!("1:name=systemd:/x\n{line}\n"), "/shoal/x");
        assert_eq!(below("0::/shoal/x/init.scope").as_deref(), Some("init.scope"));
        assert_eq!(below("0::/shoal/x/a/b").as_deref(), Some("a/b"));
        assert_eq!([below("0::/shoal/x"), below("0::/shoal/xy/a"), below("")], [None, None, None]);
    }

    #[test]
    fn oom_kills_are_read_from_either_version() {
        assert_eq!(oom_count("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"), Some(2));
        assert_eq!(oom_count("low 0\noom 3\noom_kill 3\noom_group_kill 0\n"), Some(3));
    }
}

//! What a node has, as the kernel and its disk tell it.

use crate::{
    disk, kernel,
    world::{NODES, World, name},
};
use anyhow::Context as _;
use aya::maps::{MapInfo, MapType};
use shoal_tests::Node;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Counts all that services bring with them, on all nodes.
pub(crate) fn take(world: &World) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for index in 0..NODES {
        let node = world.node(index);
        let mut add = |what: String, count: u64| {
            *all.entry(format!("{}: {what}", name(index))).or_insert(0_u64) += count;
        };
        let running = processes(&node)?;
        // An earlier release has no supervisor, so only a second one counts.
        let supervisor = running.iter().find(|process| process.1 == "supervisor");
        for (_, role) in running.iter().filter(|process| Some(*process) != supervisor) {
            add(format!("process {role}"), 1);
        }
        let of_host = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", node.holder()));
        for mount in of_host("mountinfo")?.lines().filter_map(|line| line.split(' ').nth(4)) {
            // That directory stays a mount, like the one of `ip netns`.
            if Path::new(mount).starts_with(&world.directory) && !mount.ends_with("/netns") {
                add("mounts".to_owned(), 1);
            }
        }
        // The one veth for calls between nodes comes with the first peer, and stays.
        let is_of_services = |link: &&str| !link.contains("shoal-ctl:");
        let links = of_host("net/dev")?.lines().skip(2).filter(is_of_services).count();
        add("links".to_owned(), links as u64);
        add("cgroups".to_owned(), cgroups(&node)?.len() as u64);
        let pins = entries(&node.bpf_root()).into_iter().flat_map(|layout| entries(&layout));
        let of_veths = pins.filter(|pin| pin.to_string_lossy().contains("link-from_container"));
        add("pinned links".to_owned(), of_veths.count() as u64);
        let (data, run) = (disk::root(&node), node.exec_root());
        let places = [
            (&data, "containers"),
            (&data, "volumes"),
            (&data, "images/snapshots"),
            (&run, "containers"),
            (&run, "endpoints"),
            (&run, "netns"),
        ];
        for (root, directory) in places {
            add(format!("files in {directory}"), files(&root.join(directory)));
        }
        for (map, count) in maps(&node)? {
            add(format!("entries of {map}"), count);
        }
    }
    Ok(all)
}

/// Returns the processes with their roles: the subcommand of `shoal`, or `other`.
pub(crate) fn processes(node: &Node) -> anyhow::Result<Vec<(u32, &'static str)>> {
    let role = |pid: u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let word = line.split('\0').nth(1)?;
        let roles = ["daemon", "net", "http", "supervisor", "watchdog", "shim"];
        Some((pid, roles.into_iter().find(|role| *role == word).unwrap_or("other")))
    };
    Ok(node.processes()?.into_iter().filter_map(role).collect())
}

/// Returns the control groups of a node's containers, which are named by their ids.
pub(crate) fn cgroups(node: &Node) -> anyhow::Result<Vec<PathBuf>> {
    let root = shoal_lb::cgroup_root().context("no cgroup v2 file system")?;
    let mut all = entries(&root.join(node.cgroup()));
    all.retain(|path| path.file_name().is_some_and(|name| name.len() >= 64));
    Ok(all)
}

pub(crate) fn members(cgroup: &Path) -> Vec<u32> {
    let list = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    list.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Counts the entries of the pinned maps. Arrays have a fixed size, LRU maps fill up on purpose,
/// and the connection table follows the traffic.
pub(crate) fn maps(node: &Node) -> anyhow::Result<Vec<(String, u64)>> {
    let (mut all, mut paths) = (Vec::new(), vec![node.bpf_root()]);
    while let Some(path) = paths.pop() {
        paths.extend(entries(&path));
        let called = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let has_connections = called.starts_with("FLOWS");
        // Programs and links are pinned there too, under names in lower case.
        if path.is_file() && called.starts_with(char::is_uppercase) && !has_connections {
            let map = MapInfo::from_pin(&path)?;
            if matches!(
                map.map_type()?,
                MapType::Hash | MapType::PerCpuHash | MapType::LpmTrie | MapType::SockHash
            ) {
                all.push((called, kernel::count_keys(&map)?));
            }
        }
    }
    anyhow::ensure!(!all.is_empty(), "{} has no maps", node.name());
    Ok(all)
}

/// Returns how many entries `ENDPOINTS` can hold. It grows only in a far larger cluster than this.
pub(crate) fn endpoint_capacity(node: &Node) -> Option<u64> {
    let layouts = entries(&node.bpf_root());
    let map = layouts.iter().find_map(|dir| MapInfo::from_pin(dir.join("ENDPOINTS")).ok())?;
    Some(map.max_entries().into())
}

/// Counts the files below a directory. A volume's content and a container's root count as one.
pub(crate) fn files(directory: &Path) -> u64 {
    let count = |path: PathBuf| {
        let is_leaf = path.is_symlink()
            || !path.is_dir()
            || path.ends_with("_data")
            || path.ends_with("merged");
        if is_leaf { 1 } else { files(&path) }
    };
    entries(directory).into_iter().map(count).sum()
}

pub(crate) fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

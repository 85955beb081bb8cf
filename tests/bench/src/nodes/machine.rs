//! Resources that all nodes share because they run on one kernel. No setting of the host is changed.

use crate::usage::mib;
use anyhow::{Context as _, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_tests::{Cluster, Node, Segment};
use std::fs;

/// A node needs at least this much, since all share the program's pages.
const MIN_MIB_PER_NODE: f64 = 64.0;

/// Settings below `/proc/sys`, and about how much of each a node uses.
const NEEDS_PER_NODE: [(&str, usize); 4] = [
    ("fs/inotify/max_user_instances", 1),
    ("kernel/pid_max", 100),
    ("kernel/threads-max", 100),
    ("net/ipv4/neigh/default/gc_thresh3", 5),
];

/// Fails if the nodes cannot fit into memory, and warns of settings that may distort the results.
pub(super) fn prepare(nodes: usize) -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit of open files")?;
    let available = available_mib()?;
    let needed = MIN_MIB_PER_NODE * nodes as f64;
    ensure!(
        available >= needed,
        "{nodes} nodes need {needed} MiB, but {available:.0} are available"
    );
    for (setting, per_node) in NEEDS_PER_NODE {
        // A container does not see all of the host's settings.
        let Ok(text) = fs::read_to_string(format!("/proc/sys/{setting}")) else { continue };
        let limit: usize = text.trim().parse()?;
        let needed = per_node * nodes;
        if limit < needed {
            eprintln!("warning: {setting} is {limit}, but {nodes} nodes may need {needed}");
        }
    }
    Ok(())
}

pub(super) fn available_mib() -> anyhow::Result<f64> {
    mib(&fs::read_to_string("/proc/meminfo")?, "MemAvailable:")
}

/// Gives a node permanent neighbour entries for all others. By default, Linux learns at most 1,024
/// entries in all namespaces together, which 33 nodes exceed. Permanent entries do not count.
pub(super) fn add_neighbours(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let mut commands = String::new();
    for (index, peer) in cluster.nodes().iter().enumerate() {
        if peer.addr() == node.addr() {
            continue;
        }
        let mac = Segment::Nodes.mac(index);
        for address in [peer.addr(), peer.addr6()] {
            commands += &format!("neigh replace {address} lladdr {mac} dev eth0 nud permanent\n");
        }
    }
    let file = cluster.directory().join(format!("neighbours-{}", node.name()));
    fs::write(&file, commands)?;
    node.run(&["ip", "-batch", &file.to_string_lossy()])?.ok().map(drop)
}

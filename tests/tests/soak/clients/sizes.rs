//! Measures what must not grow.

use crate::{
    disk,
    history::Event,
    inventory::{endpoint_capacity, entries, files, maps, processes},
    world::{NODES, World, name},
};
use shoal_tests::usage::mib;
use std::{fs, path::Path};

/// A worker that becomes a manager gets a store, whose cache alone has 16 MiB.
const SLACK_MIB: u64 = 32;
/// These three leave room for all tasks to gather on one node.
const SLACK_OPEN_FILES: u64 = 64;
const SLACK_FILES: u64 = 200;
const SLACK_ENTRIES: u64 = 32;

pub(super) fn run(world: &World) {
    // A node that is off has nothing to measure.
    world.repeat(1_000, |turn| drop(measure(world, turn % NODES)));
}

fn measure(world: &World, index: usize) -> anyhow::Result<()> {
    let node = world.node(index);
    let add = |what: String, size: u64, slack: u64| {
        world.history.add(Event::Size { of: format!("{}: {what}", name(index)), size, slack });
    };
    for (map, count) in maps(&node)? {
        // These maps are in use only while the node is in a trusted subnet.
        if count > 0 || !map.starts_with("PLAIN_") {
            add(format!("entries of {map}"), count, SLACK_ENTRIES);
        }
    }
    if let Some(capacity) = endpoint_capacity(&node) {
        add("capacity of ENDPOINTS".to_owned(), capacity, 0);
    }
    let running = processes(&node)?;
    let has_daemon = running.iter().any(|process| process.1 == "daemon");
    for (pid, role) in running {
        // It opens the whole data plane when it takes over, which begins a series of its own.
        let role = if role == "supervisor" && !has_daemon { "acting supervisor" } else { role };
        if role == "daemon" {
            add(
                "files".to_owned(),
                files(&disk::root(&node)) + files(&node.exec_root()),
                SLACK_FILES,
            );
        }
        if role != "other" {
            let memory = mib(&fs::read_to_string(format!("/proc/{pid}/status"))?, "RssAnon:")?;
            add(format!("MiB of {role} {pid}"), memory as u64, SLACK_MIB);
            let open = entries(Path::new(&format!("/proc/{pid}/fd"))).len();
            add(format!("open files of {role} {pid}"), open as u64, SLACK_OPEN_FILES);
        }
    }
    Ok(())
}

//! Keeps the node's description up to date with its volumes, its volume drivers and its tunnel.
//!
//! The agent reports a new volume to the managers at once, so that a restarted task is placed where
//! its data is. A node without volumes and plugins sends nothing after its first message.
use crate::plane::Plane;
use shoal_model::{NodeDescription, Plugin, PluginKind};
use shoal_volumes::Volumes;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until},
};

/// Interval of searches for plugins. A plugin does not notify the daemon when it starts.
const PLUGIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest time between two updates. Each is an entry of the managers' Raft log.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of volumes in the description. The scheduler does not know the others. With the
/// longest names they have 1 MiB, and the managers accept 2.9 MiB for a change of a node.
const MAX_VOLUMES: usize = 4_096;

/// Names of the node's volumes, at most [`MAX_VOLUMES`].
pub(crate) fn volume_names(volumes: &Volumes) -> Vec<String> {
    first(volumes.local_names())
}

fn first(mut names: Vec<String>) -> Vec<String> {
    names.truncate(MAX_VOLUMES);
    names
}

/// Follows the node's volumes, drivers and tunnel. Never returns.
pub(crate) async fn follow(
    volumes: Volumes,
    plane: Arc<Plane>,
    description: watch::Sender<NodeDescription>,
) {
    let mut changes = volumes.changes();
    let mut next_poll = Instant::now();
    loop {
        description.send_if_modified(|d| replace(&mut d.volumes, volume_names(&volumes)));
        // Another `shoal net` process may run than at the start.
        description.send_if_modified(|d| replace(&mut d.accepts_aes, plane.accepts_aes()));
        if next_poll <= Instant::now() {
            let all = volumes.clone();
            // In a blocking thread: a plugin may be slow to answer.
            if let Ok(drivers) = spawn_blocking(move || all.drivers()).await {
                description.send_if_modified(|d| {
                    let others = d.plugins.iter().filter(|p| p.kind != PluginKind::Volume).cloned();
                    let drive = |name| Plugin { kind: PluginKind::Volume, name };
                    let mut plugins: Vec<Plugin> =
                        others.chain(drivers.into_iter().map(drive)).collect();
                    plugins.sort();
                    replace(&mut d.plugins, plugins)
                });
            }
            next_poll = Instant::now() + PLUGIN_POLL_INTERVAL;
        }
        sleep(MIN_UPDATE_INTERVAL).await;
        tokio::select! {
            // Cannot fail: `volumes` holds the sender.
            _ = changes.changed() => {}
            () = sleep_until(next_poll) => {}
        }
    }
}

fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
    let changed = *old != new;
    *old = new;
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_reports_thousands_of_volumes_in_a_change_that_managers_accept() {
        let names = (0..5_000).map(|n| format!("{n:0>255}")).collect();
        let reported = first(names);
        assert_eq!(reported.len(), 4_096);
        // Three quarters of the limit, because the description has other parts, too.
        assert!(serde_json::to_vec(&reported).unwrap().len() < (3 << 19) / 4 * 3);
    }
}

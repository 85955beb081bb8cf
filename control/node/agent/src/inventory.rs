//! Keeps the node's description up to date with its volumes, its volume drivers, its tunnel and its
//! host's networks.
//!
//! The agent reports a new volume to the managers at once, so that a restarted task is placed where
//! its data is. A node without volumes and plugins sends nothing after its first message.
use shoal_common::{next_tick, spawn_blocking, tick};
use shoal_links::Events;
use shoal_model::{
    CopyMark, CopyStanding, DISPOSABLE_LABEL, MAX_REPORTED_VOLUMES, NETWORK_DRIVERS,
    NodeDescription, Plugin, PluginKind,
};
use shoal_network::{NodePlane, Plane};
use shoal_volumes::{Mark, MountTable, Standing, Volumes};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

/// Interval of searches for plugins. A plugin does not notify the daemon when it starts.
const PLUGIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest time between two updates. Each is an entry of the managers' Raft log.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest time between two readings of the host's routes.
const MIN_ROUTES_PAUSE: Duration = Duration::from_secs(1);
/// The routes are read this often without a notification, in case one was missed.
const ROUTES_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The kernel announces that a link is down before it has silently removed the link's IPv4 routes.
const ROUTES_SETTLE_TIME: Duration = Duration::from_millis(100);
/// The pause is at least this many times as long as a reading, for a router with very many.
const ROUTES_PAUSE_FACTOR: u32 = 50;
/// Maximum length of the names of disposable volumes together, so that the managers accept the
/// description. Further ones count as worth keeping.
const MAX_DISPOSABLE_BYTES: usize = 64 << 10;
/// Maximum number of copies whose sequence numbers are reported. Others are compared by their times.
const MAX_NUMBERED_COPIES: usize = 1_024;

/// Puts the node's volumes into its description. Returns whether that has changed.
pub(crate) fn describe_volumes(volumes: &Volumes, description: &mut NodeDescription) -> bool {
    let mut held = volumes.held();
    held.truncate(MAX_REPORTED_VOLUMES);
    let mut room = MAX_DISPOSABLE_BYTES;
    let binds = held.iter().any(|volume| volume.directory.is_some());
    let mounts = binds.then(MountTable::read);
    let (mut names, mut disposable) = (Vec::new(), Vec::new());
    let marks = held.iter().map(|volume| reported(volume.mark)).collect();
    for volume in held {
        let shared = mounts.as_ref().zip(volume.directory.as_deref());
        let is_disposable = shoal_labels::is_on(&volume.labels, DISPOSABLE_LABEL)
            || shared.is_some_and(|(mounts, directory)| mounts.is_shared(directory));
        if is_disposable && let Some(left) = room.checked_sub(volume.name.len()) {
            room = left;
            disposable.push(volume.name.clone());
        }
        names.push(volume.name);
    }
    let mut lost = volumes.lost_with_prefix("anonymous.");
    lost.truncate(MAX_REPORTED_VOLUMES);
    let sequences = volumes.copy_sequences().into_iter().take(MAX_NUMBERED_COPIES).collect();
    replace(&mut description.volumes, names)
        | replace(&mut description.disposable_volumes, disposable)
        | replace(&mut description.lost_anonymous_volumes, lost)
        | replace(&mut description.copy_sequences, sequences)
        | replace(&mut description.volume_marks, Some(marks))
        | replace(&mut description.has_standby_duties, volumes.standby_directory().exists())
}

fn reported(Mark { generation, superseded, copied, standing }: Mark) -> CopyMark {
    let standing = standing.map(|standing| match standing {
        Standing::Current => CopyStanding::Current,
        Standing::Superseded => CopyStanding::Superseded,
        Standing::Disputed => CopyStanding::Disputed,
    });
    CopyMark { generation, superseded, copied, standing }
}

/// The node's drivers of networks and volumes, with its plugins.
fn drivers(volumes: &Volumes) -> Vec<Plugin> {
    let mut networks = volumes.network_plugins();
    networks.extend(NETWORK_DRIVERS.map(str::to_owned));
    let networks = networks.into_iter().map(|name| Plugin { kind: PluginKind::Network, name });
    let of_volumes = |name| Plugin { kind: PluginKind::Volume, name };
    networks.chain(volumes.drivers().into_iter().map(of_volumes)).collect()
}

/// Follows the node's volumes, drivers, devices and tunnel. Never returns.
pub(crate) async fn follow(
    runtime: shoal_containers::Runtime,
    plane: Arc<Plane>,
    description: watch::Sender<NodeDescription>,
) {
    let volumes = runtime.volumes();
    let mut changes = volumes.changes();
    let mut next_poll = Instant::now();
    loop {
        description.send_if_modified(|d| describe_volumes(volumes, d));
        // Another `shoal net` process may run than at the start.
        description.send_if_modified(|d| replace(&mut d.accepts_aes, plane.accepts_aes()));
        if next_poll <= Instant::now() {
            let runtime = runtime.clone();
            let look = move || (drivers(runtime.volumes()), crate::grants::grants(&runtime));
            // In a blocking thread: a plugin may be slow to answer.
            if let Ok((drivers, grants)) = spawn_blocking(look).await {
                description.send_if_modified(|d| {
                    let logs = d.plugins.iter().filter(|p| p.kind == PluginKind::Log).cloned();
                    let mut plugins: Vec<Plugin> = logs.chain(drivers).collect();
                    let journal = Plugin { kind: PluginKind::Log, name: "journald".to_owned() };
                    plugins.retain(|plugin| *plugin != journal);
                    plugins.extend(shoal_containers::has_journal().then_some(journal));
                    plugins.sort();
                    replace(&mut d.plugins, plugins) | replace(&mut d.grants, grants)
                });
            }
            if let Ok(points) = spawn_blocking(|| MountTable::read().shared_points()).await {
                description.send_if_modified(|d| replace(&mut d.network_mounts, points));
            }
            next_poll = next_tick(PLUGIN_POLL_INTERVAL);
        }
        let earliest = Instant::now() + MIN_UPDATE_INTERVAL;
        tokio::select! {
            // Cannot fail: `volumes` holds the sender.
            _ = changes.changed() => sleep_until(earliest).await,
            () = sleep_until(next_poll) => {}
        }
    }
}

/// Follows the host's routes and resolvers. Never returns.
pub(crate) async fn follow_host(
    runtime: shoal_containers::Runtime,
    plane: Arc<NodePlane>,
    description: watch::Sender<NodeDescription>,
) {
    let events = Events::of_network().ok();
    let mut resolvers = runtime.resolver_changes();
    loop {
        let began = Instant::now();
        let reading = plane.host_networks().await;
        let is_current = reading.is_ok();
        match reading {
            Ok(read) => {
                description.send_if_modified(|d| replace(&mut d.host_networks, read));
            }
            Err(error) => tracing::debug!("the managers do not learn the host's routes: {error:#}"),
        }
        sleep(MIN_ROUTES_PAUSE.max(began.elapsed() * ROUTES_PAUSE_FACTOR)).await;
        if is_current && let Some(events) = &events {
            tokio::select! {
                () = events.changed() => sleep(ROUTES_SETTLE_TIME).await,
                // Cannot fail: `runtime` holds the sender.
                _ = resolvers.changed() => {}
                () = tick(ROUTES_REFRESH_INTERVAL) => {}
            }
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
        let reported: Vec<_> = (0..MAX_REPORTED_VOLUMES).map(|n| format!("{n:0>255}")).collect();
        // Three quarters of the limit, because the description has other parts, too.
        assert!(
            serde_json::to_vec(&reported).unwrap().len() + MAX_DISPOSABLE_BYTES < (3 << 19) / 4 * 3
        );
    }
}

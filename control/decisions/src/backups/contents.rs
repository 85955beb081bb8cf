//! Records what a backup holds, and notices one that may lack the data.
use super::{has_backups, history};
use shoal_model::{
    Change, Mode, Service, State, Timestamp,
    backups::{Attempts, HISTORIES, IMAGES, Images, STATE, Saved},
};

/// A smaller loss is normal for a few small files, bytes.
const MIN_LOSS: u64 = 32 << 10;

/// Whether an archive has lost more than half of its size.
pub fn is_far_smaller(size: u64, before: u64) -> bool {
    size < before / 2 && before - size >= MIN_LOSS
}

/// Records a successful backup that began at `moment`. `before` is the size of the previous one, or 0.
pub fn record_saved(
    state: &State,
    series: &str,
    saved: &Saved,
    before: u64,
    moment: Timestamp,
) -> Vec<Change> {
    let mut history = history(state, series);
    let normal = history.shrunk_from.unwrap_or(before);
    let may_be_empty = history.saved.is_empty && history.shrunk_from.is_none();
    let is_suspect = saved.is_empty && !may_be_empty || is_far_smaller(saved.size, normal);
    history.shrunk_from = (is_suspect && series != STATE).then_some(normal);
    let latest = history.misdated.max(history.backup.succeeded);
    history.misdated = latest.filter(|time| time.is_far_after(moment));
    history.backup = Attempts { succeeded: Some(moment), ..Attempts::default() };
    history.held = false;
    history.saved = saved.clone();
    HISTORIES.put(state, series, &history).unwrap_or_default()
}

/// Accepts the size of the series' last backup as normal, and its snapshots from the future.
pub fn accept(state: &State, series: &str) -> Vec<Change> {
    let mut history = history(state, series);
    history.shrunk_from = None;
    history.misdated = None;
    HISTORIES.put(state, series, &history).unwrap_or_default()
}

/// Records that the series' data is back on this node, and resumes its backups.
pub fn record_restored(state: &State, series: &str, node: &str) -> Vec<Change> {
    let Ok(Some(mut history)) = HISTORIES.get(state, series) else { return Vec::new() };
    history.held = false;
    node.clone_into(&mut history.saved.node);
    HISTORIES.put(state, series, &history).unwrap_or_default()
}

/// Records that a new host has taken this node's id, and so has none of its data.
pub fn record_replaced_host(state: &State, node: &str) -> Vec<Change> {
    let mut changes = Vec::new();
    for (series, mut history) in HISTORIES.entries(state) {
        if history.saved.node == node {
            history.saved.node.clear();
            changes.extend(HISTORIES.put(state, series, &history).unwrap_or_default());
        }
    }
    changes
}

/// The images that were saved with this state.
pub fn images(state: &State) -> Images {
    IMAGES.get(state, "").ok().flatten().unwrap_or_default()
}

/// Whether a service has 0 replicas.
pub(super) fn is_stopped(service: &Service) -> bool {
    matches!(service.mode(), Mode::Replicated { replicas: 0 })
}

/// Names of the services with backups that have 0 replicas, as they do during a restore.
pub fn stopped_services(state: &State) -> Vec<String> {
    let stopped = state.services.values().filter(|service| is_stopped(service));
    stopped.filter(|service| has_backups(service)).map(|it| it.name().to_owned()).collect()
}

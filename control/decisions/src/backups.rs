//! Which backup, test or cleanup is due, and where a volume is restored.
//!
//! A *series* is the snapshots of one volume or host path of one service, or of the cluster's state. Only
//! results are stored, so a new leader repeats what the last one has not finished.
mod contents;
mod data;
mod findings;
mod gaps;
mod order;
mod plan;
mod restores;
mod retention;
mod revived;
mod sets;
mod succession;
#[cfg(test)]
mod tests;

pub use contents::{
    accept, images, is_far_smaller, record_replaced_host, record_restored, record_saved,
    stopped_services,
};
pub use findings::{findings, overview};
pub use order::{
    future_warning, highest_sequence, known_sequence, next_sequence, order_unnumbered,
};
pub use plan::{Plan, Step, keep_anonymous_volumes, plan};
pub use restores::{Target, choose_snapshot, target, trial_nodes};
pub use retention::expired;
pub use revived::revived;
pub use sets::{restorable, saved_with, with_siblings};
pub use succession::under_present_names;

use crate::protection::{self, Kind};
use contents::is_stopped;
use retention::is_in_doubt;
use shoal_labels::{BACKUP, BACKUP_EXCLUDE};
use shoal_model::{
    Change, Node, NodeState, Service, State, Times, Timestamp,
    backups::{
        Attempts, BackupPolicy, Enable, HISTORIES, History, Place, Rule, SETTINGS, STATE, Settings,
        is_named, retention, times,
    },
    binds::mounts_of,
    docker,
};
use std::time::Duration;

/// Time between two tests of a series, and between two prunes of the repository.
const WEEK: Duration = Duration::from_secs(7 * 86_400);
/// Failed work is tried again after this time, which doubles up to about an hour.
const RETRY: Duration = Duration::from_secs(15);
const MAX_DOUBLINGS: u32 = 8;

/// The kinds of work, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Work {
    /// Makes a snapshot.
    Backup,
    /// Restores the newest one, and discards the result.
    Test,
    /// Removes old snapshots.
    Forget,
    /// Frees their space.
    Prune,
}

impl Work {
    const ALL: [Work; 4] = [Work::Backup, Work::Test, Work::Forget, Work::Prune];

    fn of(self, history: &History) -> &Attempts {
        let History { backup, test, forget, prune, .. } = history;
        [backup, test, forget, prune][self as usize]
    }
}

/// A series that labels or settings ask for.
#[derive(Clone)]
pub struct Series {
    /// `VOLUME@SERVICE`, or [`STATE`].
    pub name: String,
    /// Id of the node with the current copy of its volume, while that is within reach.
    pub node: Option<String>,
    /// Where that node has it. `None` for the state.
    pub place: Option<Place>,
    /// Its retention. Without any rule, nothing is deleted.
    pub keep: Vec<Rule>,
    slot: u64,
    /// Whether the saved state has 0 replicas for a service that runs again.
    is_outdated: bool,
    times: Times,
    history: History,
}

/// The settings, if backups are enabled.
pub fn settings(state: &State) -> Option<Settings> {
    SETTINGS.get(state, "").ok().flatten()
}

/// The settings after a change.
///
/// # Errors
/// If they are incomplete or not understood.
pub fn enabled(state: &State, change: Enable) -> Result<Settings, String> {
    let (repository, schedule, keep) = match settings(state) {
        Some(present) => (Some(present.repository), present.state, present.keep),
        None => (None, "@daily".to_owned(), String::new()),
    };
    let repository = change.repository.or(repository);
    let repository = repository.ok_or("specify --repository and --password-file")?;
    let (schedule, keep) = (change.state.unwrap_or(schedule), change.keep.unwrap_or(keep));
    times(&schedule).map_err(|why| format!("invalid schedule {schedule:?}: {why}"))?;
    retention(&keep).map_err(|why| format!("invalid retention {keep:?}: {why}"))?;
    Ok(Settings { repository, state: schedule, keep, paused: false })
}

pub(crate) fn has_backups(service: &Service) -> bool {
    Kind::Backups.is_on(&service.spec)
}

/// Checks the labels that ask for backups.
///
/// # Errors
/// The message for the user.
pub fn check_labels(spec: &docker::ServiceSpec) -> Result<(), String> {
    let policy = BackupPolicy::parse(&spec.labels).map_err(|error| error.to_string())?;
    if let Some(path) = data::excluded(spec).find(|path| !path.starts_with('/')) {
        return Err(format!(
            "invalid label {BACKUP_EXCLUDE}: {path} is not a path in the container"
        ));
    }
    if policy.is_none() || may_have_unnamed_data(spec) {
        return Ok(());
    }
    protection::check_service(spec, BACKUP)
}

/// Whether the service has a host path or an anonymous volume to save. Without any writable mount its
/// image may declare one, which only a node can tell.
fn may_have_unnamed_data(spec: &docker::ServiceSpec) -> bool {
    let service = Service::new(String::new(), spec.clone(), Timestamp::default());
    let mounts = spec.task_template.iter().flat_map(mounts_of).filter(gaps::holds_data);
    let sources = Vec::from_iter(mounts.map(|it| it.source.as_deref().unwrap_or_default()));
    let has_path = data::written_paths(&service).iter().any(|path| can_save_path(&service, path));
    !service.mode().is_global() && (has_path || sources.is_empty() || sources.contains(&""))
}

/// Whether all tasks of the service write this host path on one node.
pub(crate) fn can_save_path(service: &Service, path: &str) -> bool {
    service.is_single() || !service.mode().is_global() && data::kept_path(service, path).is_some()
}

fn history(state: &State, series: &str) -> History {
    HISTORIES.get(state, series).ok().flatten().unwrap_or_default()
}

/// All series: the volumes by name, and then the state.
pub fn series(state: &State, settings: &Settings) -> Vec<Series> {
    // A retention that only a later version can read deletes nothing.
    let usual_keep = retention(&settings.keep).unwrap_or_default();
    let new = |name: String, times: Times, keep: &[Rule]| Series {
        history: history(state, &name),
        name,
        node: None,
        place: None,
        slot: 0,
        keep: keep.to_vec(),
        times,
        is_outdated: false,
    };
    let mut all = Vec::new();
    for service in state.services.values() {
        let Some(policy) = &state.service_config(&service.id).backups else { continue };
        let keep = policy.keep.as_ref().unwrap_or(&usual_keep);
        for data in data::of_service(state, service, settings.paused) {
            let series = new(data.series, policy.times.clone(), keep);
            let node = data.node.map(|node| node.id.clone());
            all.push(Series { node, place: Some(data.place), slot: data.slot, ..series });
        }
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|a, b| a.name == b.name);
    if let Ok(times) = times(&settings.state) {
        let series = new(STATE.to_owned(), times, &usual_keep);
        let runs = |name: &String| state.service_named(name).is_some_and(|it| !is_stopped(it));
        all.push(Series { is_outdated: series.history.saved.stopped.iter().any(runs), ..series });
    }
    all
}

fn has_at_hand(node: &Node, volume: &str) -> bool {
    node.status.state == NodeState::Ready
        && (node.has_volume(volume) || node.has_unreported_volumes())
        && !node.mark_of(volume).superseded
}

impl Series {
    /// Whether no ready node has the current copy of its volume.
    pub fn is_lost(&self) -> bool {
        self.node.is_none() && self.name != STATE
    }

    /// Bytes of its last backup, if that is known.
    pub fn last_size(&self) -> Option<u64> {
        let size = self.history.saved.size;
        (size > 0).then_some(size)
    }

    /// Equal for the series that are saved together.
    fn set(&self) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        format!("{}.{}.{node}", sets::owner(&self.name), self.slot)
    }

    /// The first backup is due at once. So is one whose predecessor was made by a clock that was ahead.
    fn next_backup(&self, now: Timestamp) -> Option<Timestamp> {
        match self.history.backup.succeeded.filter(|last| *last <= now) {
            Some(last) => self.times.after(last),
            None => Some(now),
        }
    }

    /// Since when this work is due, if it is.
    fn due_since(&self, work: Work, all: &[Series], now: Timestamp) -> Option<Timestamp> {
        let History { backup, held, .. } = &self.history;
        let attempts = work.of(&self.history);
        let last = attempts.succeeded.filter(|last| *last <= now);
        let newer = |time: Option<Timestamp>| time.filter(|time| Some(*time) > last);
        let of_any =
            |work: Work| all.iter().filter_map(|one| newer(work.of(&one.history).succeeded)).min();
        let weekly = |first: Timestamp| last.map_or(first, |last| last.after(WEEK));
        let since = match work {
            Work::Backup if *held || self.is_lost() => None,
            Work::Forget if self.keep.is_empty() || is_in_doubt(&self.history) => None,
            _ if attempts.failures > 0 => {
                let pause = RETRY * (1 << (attempts.failures - 1).min(MAX_DOUBLINGS));
                attempts.failed.map(|failed| if failed > now { now } else { failed.after(pause) })
            }
            // A volume can only be brought back by a state that knows its service.
            Work::Backup if self.name == STATE && of_any(work).is_some_and(|it| it <= now) => {
                self.next_backup(now).map(|next| next.min(now))
            }
            Work::Backup if self.is_outdated => Some(now),
            Work::Backup => self.next_backup(now),
            Work::Test => backup.succeeded.map(weekly),
            Work::Forget => newer(backup.succeeded),
            Work::Prune => of_any(Work::Forget).filter(|_| self.name == STATE).map(weekly),
        };
        since.filter(|since| *since <= now)
    }
}

/// The work that has been due for the longest time. So a tight schedule starves no other work.
pub fn due(state: &State, now: Timestamp) -> Option<(Work, Series)> {
    let mut all = series(state, &settings(state).filter(|settings| !settings.paused)?);
    let each = Work::ALL.into_iter().flat_map(|work| (0..all.len()).map(move |at| (work, at)));
    let due = each.filter_map(|(work, at)| {
        let since = all[at].due_since(work, &all, now)?;
        Some((all[at].history.backup != Attempts::default(), since, work, at))
    });
    let (.., work, at) = due.min()?;
    Some((work, all.swap_remove(at)))
}

/// Records when successful work began, or the cause and remedy of a failure.
pub fn record(
    state: &State,
    (work, series): (Work, &str),
    outcome: Result<Timestamp, (String, String)>,
    now: Timestamp,
) -> Vec<Change> {
    let mut history = history(state, series);
    history.held &= work != Work::Backup || outcome.is_err();
    let History { backup, test, forget, prune, .. } = &mut history;
    let attempts = match work {
        Work::Backup => backup,
        Work::Test => test,
        Work::Forget => forget,
        Work::Prune => prune,
    };
    *attempts = match outcome {
        Ok(began) => Attempts { succeeded: Some(began), ..Attempts::default() },
        Err((error, remedy)) => {
            let failures = attempts.failures.saturating_add(1);
            Attempts { succeeded: attempts.succeeded, failures, failed: Some(now), error, remedy }
        }
    };
    HISTORIES.put(state, series, &history).unwrap_or_default()
}

/// Holds the backups of a volume or a series, or lets them go on.
pub fn hold(state: &State, name: &str, held: bool) -> Vec<Change> {
    let named = HISTORIES.entries(state).into_iter().filter(|(series, _)| is_named(series, name));
    let put =
        named.filter_map(|(key, one)| HISTORIES.put(state, key, &History { held, ..one }).ok());
    put.flatten().collect()
}

/// Removes the histories of series that nothing has asked for since a week, or all without settings.
/// The history of a renamed service passes to its successor first.
pub fn outdated(state: &State, now: Timestamp) -> Vec<Change> {
    let passed = succession::pass_on(state);
    if !passed.is_empty() {
        return passed;
    }
    let wanted = settings(state).map(|settings| series(state, &settings));
    let is_kept = |(key, history): &(&str, History)| {
        let is_recent = history.backup.succeeded.is_some_and(|time| now.since(time) < WEEK);
        wanted.as_ref().is_some_and(|all| is_recent || all.iter().any(|one| one.name == *key))
    };
    let old = HISTORIES.entries(state).into_iter().filter(|entry| !is_kept(entry));
    old.flat_map(|(key, _)| HISTORIES.remove(state, key)).collect()
}

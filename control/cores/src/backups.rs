//! Which backup, test or cleanup is due, and where a volume is restored.
//!
//! A *series* is the snapshots of one volume of one service, or those of the cluster's state. Only
//! results are stored, so a new leader repeats what the last one has not finished.
mod findings;
mod restores;
#[cfg(test)]
mod tests;

pub use findings::{findings, overview};
pub use restores::{Target, choose_snapshot, target, trial_nodes};

use crate::{
    protection::{self, check_managers},
    schedules::{Times, label},
};
use shoal_labels::{BACKUP, BACKUP_KEEP};
use shoal_model::{
    Change, Node, NodeState, State, Timestamp,
    backups::{Attempts, Enable, HISTORIES, History, SETTINGS, STATE, Settings, is_named},
    docker,
};
use std::time::Duration;

/// Time between two tests of a series, and between two prunes of the repository.
const WEEK: Duration = Duration::from_secs(7 * 86_400);
/// Failed work is tried again after this time, which doubles up to about an hour.
const RETRY: Duration = Duration::from_secs(15);
const MAX_DOUBLINGS: u32 = 8;
/// The rules of restic's `--keep-…`.
const PERIODS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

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
pub struct Series {
    /// `VOLUME@SERVICE`, or [`STATE`].
    pub name: String,
    /// Id of the node with the current copy of its volume, while that is within reach.
    pub node: Option<String>,
    /// restic's flags for its retention. Without any, nothing is deleted.
    pub keep: Vec<String>,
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
    check_managers(state, "a scheduled backup")?;
    let (repository, schedule, keep) = match settings(state) {
        Some(present) => (Some(present.repository), present.state, present.keep),
        None => (None, "@daily".to_owned(), String::new()),
    };
    let repository = change.repository.or(repository);
    let repository = repository.ok_or("give --repository and --password-file")?;
    let (schedule, keep) = (change.state.unwrap_or(schedule), change.keep.unwrap_or(keep));
    times(&schedule).map_err(|why| format!("invalid schedule {schedule:?}: {why}"))?;
    retention(&keep).map_err(|why| format!("invalid retention {keep:?}: {why}"))?;
    Ok(Settings { repository, state: schedule, keep, paused: false })
}

fn times(text: &str) -> Result<Times, String> {
    let times = Times::parse(text.trim(), "UTC")?;
    times.after(Timestamp(0)).ok_or("that time never comes")?;
    Ok(times)
}

fn retention(text: &str) -> Result<Vec<String>, String> {
    let text = shoal_labels::word(text);
    let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty() && text != "all");
    let flag = |rule: &str| {
        let (period, count) = rule.split_once('=')?;
        let (period, count) = (period.trim(), count.trim().parse::<u16>().ok()?);
        (PERIODS.contains(&period) && count > 0).then(|| format!("--keep-{period}={count}"))
    };
    rules.map(flag).collect::<Option<_>>().ok_or_else(|| {
        format!("want all, or counts such as daily=7,weekly=4 of: {}", PERIODS.join(", "))
    })
}

pub(crate) fn schedule_of(spec: &docker::ServiceSpec) -> Option<&str> {
    label(spec, BACKUP).filter(|text| !text.eq_ignore_ascii_case("none"))
}

/// Checks the labels that ask for backups.
///
/// # Errors
/// The message for the user.
pub fn check_labels(state: &State, spec: &docker::ServiceSpec) -> Result<(), String> {
    if let Some(keep) = label(spec, BACKUP_KEEP) {
        label(spec, BACKUP)
            .ok_or_else(|| format!("label {BACKUP_KEEP} needs {BACKUP}, such as @daily"))?;
        retention(keep).map_err(|why| format!("invalid label {BACKUP_KEEP}={keep}: {why}"))?;
    }
    let Some(schedule) = schedule_of(spec) else { return Ok(()) };
    times(schedule).map_err(|why| format!("invalid label {BACKUP}={schedule}: {why}"))?;
    protection::check_service(state, spec, BACKUP)
}

fn history(state: &State, series: &str) -> History {
    HISTORIES.get(state, series).ok().flatten().unwrap_or_default()
}

/// All series: the volumes by name, and then the state.
pub fn series(state: &State, settings: &Settings) -> Vec<Series> {
    let new = |name: String, node: Option<String>, schedule: &str, keep: &str| {
        let (times, keep) = (times(schedule).ok()?, retention(keep).unwrap_or_default());
        Some(Series { history: history(state, &name), name, node, keep, times })
    };
    let mut all = Vec::new();
    for service in state.services.values() {
        let Some(schedule) = schedule_of(&service.spec) else { continue };
        let keep = label(&service.spec, BACKUP_KEEP).unwrap_or(&settings.keep);
        let mut volumes = protection::claimed_by_slot(state, service).concat();
        // The claim of a service without tasks lapses with its volume, which its backups outlast.
        let unclaimed = crate::volumes::owned_by_slot(service, 1).into_iter();
        let name = |volume: &str| format!("{volume}@{}", service.name());
        let known = unclaimed.filter(|volume| HISTORIES.bytes(state, &name(volume)).is_some());
        volumes.extend(known.map(|volume| (volume, None)));
        for (volume, node) in volumes {
            let node = node.filter(|node| has_at_hand(node, &volume)).map(|node| node.id.clone());
            all.extend(new(name(&volume), node, schedule, keep));
        }
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|a, b| a.name == b.name);
    all.extend(new(STATE.to_owned(), None, &settings.state, &settings.keep));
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

    /// The first backup is due at once. So is one whose predecessor was made by a clock that was ahead.
    fn next_backup(&self, now: Timestamp) -> Option<Timestamp> {
        match self.history.backup.succeeded.filter(|last| *last <= now) {
            Some(last) => self.times.after(last),
            None => Some(now),
        }
    }

    /// Since when this work is due, if it is.
    fn due_since(&self, work: Work, all: &[Series], now: Timestamp) -> Option<Timestamp> {
        let History { backup, test, held, .. } = &self.history;
        let attempts = work.of(&self.history);
        let last = attempts.succeeded.filter(|last| *last <= now);
        let newer = |time: Option<Timestamp>| time.filter(|time| Some(*time) > last);
        let of_any =
            |work: Work| all.iter().filter_map(|one| newer(work.of(&one.history).succeeded)).min();
        let weekly = |first: Timestamp| last.map_or(first, |last| last.after(WEEK));
        let since = match work {
            Work::Backup if *held || self.is_lost() => None,
            // The newest snapshot may be the damaged one.
            Work::Forget
                if self.keep.is_empty() || test.failures > 0 || test.succeeded.is_none() =>
            {
                None
            }
            _ if attempts.failures > 0 => {
                let pause = RETRY * (1 << (attempts.failures - 1).min(MAX_DOUBLINGS));
                attempts.failed.map(|failed| if failed > now { now } else { failed.after(pause) })
            }
            // A volume can only be brought back by a state that knows its service.
            Work::Backup if self.name == STATE && of_any(work).is_some_and(|it| it <= now) => {
                self.next_backup(now).map(|next| next.min(now))
            }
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
pub fn outdated(state: &State, now: Timestamp) -> Vec<Change> {
    let wanted = settings(state).map(|settings| series(state, &settings));
    let is_kept = |(key, history): &(&str, History)| {
        let is_recent = history.backup.succeeded.is_some_and(|time| now.since(time) < WEEK);
        wanted.as_ref().is_some_and(|all| is_recent || all.iter().any(|one| one.name == *key))
    };
    let old = HISTORIES.entries(state).into_iter().filter(|entry| !is_kept(entry));
    old.flat_map(|(key, _)| HISTORIES.remove(state, key)).collect()
}

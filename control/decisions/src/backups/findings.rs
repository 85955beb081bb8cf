//! What operators see of backups.
use super::{Series, Work, gaps, has_backups, series, settings};
use crate::{
    diagnosis::{finding, list},
    protection::{claimed_by_slot, utc},
    schedules::label,
};
use shoal_labels::{BACKUP, STANDBY};
use shoal_model::{
    Fault, Finding, Service, Severity, State, Timestamp,
    backups::{BackupOverview, SeriesStatus, volume_and_service},
    data::DataId,
};
use std::time::Duration;

/// A backup is overdue this long after its time.
const OVERDUE: Duration = Duration::from_secs(3 * 3_600);
/// Parts of the names of images whose volumes hold a database.
const DATABASES: &str = "postgres postgis timescale pgvector mysql mariadb percona mongo redis valkey \
    couchdb cassandra scylla clickhouse influxdb elasticsearch opensearch neo4j mssql cockroach etcd";

/// All series, and what their backups lack.
pub fn overview(state: &State, now: Timestamp) -> BackupOverview {
    let Some(settings) = settings(state) else { return BackupOverview::default() };
    let status = |one: Series| SeriesStatus {
        next: one.next_backup(now).filter(|_| !settings.paused && !one.history.held),
        lost: one.is_lost(),
        set: one.set(),
        name: one.name,
        history: one.history,
        transfer: None,
    };
    let all = series(state, &settings);
    let lacks = lacks(state, &all).into_iter();
    let lacks = lacks.map(|it| format!("{}: {}; {}", it.object, it.what, it.remedy));
    let is_local = [&b"/"[..], b"local:"]
        .iter()
        .any(|it| settings.repository.location.bytes().starts_with(it));
    let local = is_local.then(|| {
        "the repository is a directory: mount it on each manager, from a disk outside the cluster".to_owned()
    });
    BackupOverview {
        series: all.into_iter().map(status).collect(),
        warnings: local.into_iter().chain(lacks).collect(),
    }
}

fn named(state: &State, is_meant: impl Fn(&Service) -> bool) -> Option<String> {
    let mut names =
        Vec::from_iter(state.services.values().filter(|it| is_meant(it)).map(Service::name));
    names.sort_unstable();
    (!names.is_empty()).then(|| list(&names))
}

/// Backups that have failed or are overdue, and databases that have no protection.
pub fn findings(state: &State, now: Timestamp) -> Vec<Finding> {
    let overdue = |what: String, remedy: &str| {
        finding(Severity::Warning, Fault::BackupOverdue, "cluster", what, remedy)
    };
    let mut found = Vec::from_iter(unprotected(state));
    found.extend(gaps::of_standbys(state));
    match settings(state) {
        None => found.extend(named(state, has_backups).map(|names| {
            overdue(
                format!("backups are not enabled, but these services have backup labels: {names}"),
                "enable them: `shoal backup enable --repository LOCATION --password-file FILE`",
            )
        })),
        Some(settings) if settings.paused => found.push(overdue(
            "backups are paused because the state was restored".to_owned(),
            "once the volumes are restored, resume backups unless this cluster is a trial: \
             `shoal backup enable`",
        )),
        Some(settings) => {
            let all = series(state, &settings);
            found.extend(all.iter().filter_map(|one| of_series(one, now)));
            found.extend(all.iter().filter_map(|series| misdated(series, now)));
            found.extend(lacks(state, &all));
        }
    }
    found
}

fn object(series: &str) -> String {
    match volume_and_service(series) {
        ("", _) => "cluster".to_owned(),
        (volume, _) => format!("volume {volume}"),
    }
}

/// A series as one word of a command. An image can give its volumes any path.
fn argument(series: &str) -> String {
    let plain = series.replace(['@', ':'], "");
    let quoted = |name: &str| DataId::parse(name).quoted();
    if quoted(&plain) == plain { series.to_owned() } else { quoted(series).replace('`', "?") }
}

/// Data that backups lack although they succeed.
fn lacks(state: &State, all: &[Series]) -> Vec<Finding> {
    let mut found = gaps::of_backups(state, all);
    found.extend(all.iter().flat_map(|series| [incomplete(series), shrunk(series)]).flatten());
    found
}

fn incomplete(series: &Series) -> Option<Finding> {
    let gaps = &series.history.saved.gaps;
    let name = argument(&series.name);
    let remedy = format!("{}; then back up again: `shoal backup run {name}`", gaps.first()?.remedy);
    let missing = list(&Vec::from_iter(gaps.iter().map(|gap| gap.what.as_str())));
    let what = format!("the last backup leaves out {missing}");
    Some(finding(Severity::Warning, Fault::BackupIncomplete, &object(&series.name), what, remedy))
}

fn shrunk(series: &Series) -> Option<Finding> {
    let before = series.history.shrunk_from?;
    let saved = &series.history.saved;
    let mut what = if saved.is_empty {
        "the last backup is empty".to_owned()
    } else {
        let percent = saved.size.saturating_mul(100).div_ceil(before.max(1));
        format!("the last backup has only {percent}% of the previous size")
    };
    if before > 0 {
        what.push_str(", so its earlier snapshots are all kept");
    }
    let name = argument(&series.name);
    let remedy = format!(
        "check that the service's data is there, restore it if not, and back up again: `shoal backup \
         run {name}`; or, if this size is expected: `shoal backup accept {name}`"
    );
    Some(finding(Severity::Warning, Fault::BackupShrunk, &object(&series.name), what, remedy))
}

fn misdated(series: &Series, now: Timestamp) -> Option<Finding> {
    let latest = series.history.misdated.max(series.history.backup.succeeded);
    let time = latest.filter(|time| time.is_far_after(now))?;
    let what = format!("a snapshot is dated in the future ({}), and is kept until then", utc(time));
    let remedy = format!(
        "check the leader's clock; later backups count as newer anyway, so if it is right, hide \
         this notice: `shoal backup accept {}`",
        argument(&series.name)
    );
    Some(finding(Severity::Notice, Fault::BackupMisdated, &object(&series.name), what, remedy))
}

fn of_series(series: &Series, now: Timestamp) -> Option<Finding> {
    let Series { name, history, .. } = series;
    let object = object(name);
    let name = argument(name);
    let last = history.backup.succeeded.map_or("no backup exists".to_owned(), |time| {
        format!("the last backup is from {}", utc(time))
    });
    let warning = |fault: Fault, what: &str, remedy: String| {
        Some(finding(Severity::Warning, fault, &object, format!("{what}; {last}"), remedy))
    };
    let run = format!("`shoal backup run {name}`");
    if history.held {
        let remedy = format!("restore it, or back up the new content from now on: {run}");
        return warning(
            Fault::BackupOverdue,
            "backups are paused because the volume started empty",
            remedy,
        );
    }
    let has_failed = |work: &Work| {
        work.of(history).failures > 0 && (*work != Work::Forget || !series.keep.is_empty())
    };
    if let Some(work) = Work::ALL.into_iter().find(has_failed) {
        let (step, then) = match work {
            Work::Backup => ("its backup", format!("then try again: {run}")),
            Work::Test => {
                ("the restore test", format!("then try again: `shoal backup test {name}`"))
            }
            _ => ("the removal of old backups", "Shoal retries within an hour".to_owned()),
        };
        let attempts = work.of(history);
        let what = format!("{step} has failed: {}", attempts.error);
        return warning(Fault::BackupFailed, &what, format!("{}; {then}", attempts.remedy));
    }
    let due = series.next_backup(now).filter(|due| now.since(*due) > OVERDUE)?;
    let remedy = match series.is_lost() {
        true => "bring back the node with the volume",
        false => {
            "backups run one after another: spread the schedules, or give the repository a faster link"
        }
    };
    warning(Fault::BackupOverdue, &format!("the backup was due at {}", utc(due)), remedy.to_owned())
}

fn unprotected(state: &State) -> Option<Finding> {
    let is_bare = |service: &&Service| {
        let container =
            service.spec.task_template.as_ref().and_then(|it| it.container_spec.as_ref());
        let image = container.and_then(|it| it.image.as_deref()).unwrap_or_default();
        let path = image.split_once('/').map_or(image, |(_, path)| path);
        let name = path.split([':', '@']).next().unwrap_or_default();
        DATABASES.split(' ').any(|database| name.contains(database))
            && [BACKUP, STANDBY].iter().all(|key| label(&service.spec, key).is_none())
    };
    let bare = state.services.values().filter(is_bare);
    let volumes = Vec::from_iter(bare.flat_map(|service| claimed_by_slot(state, service).concat()));
    let mut names = Vec::from_iter(volumes.iter().map(|(name, _)| name.as_str()));
    names.sort_unstable();
    names.dedup();
    let what =
        format!("these database volumes have neither a standby nor backups: {}", list(&names));
    let remedy = format!(
        "label their services {BACKUP}=@daily or {STANDBY}=1m; {BACKUP}=none hides this notice"
    );
    (!names.is_empty())
        .then(|| finding(Severity::Notice, Fault::VolumesUnprotected, "cluster", what, remedy))
}

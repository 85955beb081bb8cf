//! Metrics of the cluster, on a manager.
use super::Families;
use prometheus::Registry;
use shoal_manager::Manager;
use shoal_model::{TaskState, backups::BackupOverview, standby::StandbyStatus};
use shoal_routes::CertificateStatus;
use std::collections::BTreeMap;

pub(super) fn of_manager(registry: &Registry, manager: &Manager) -> anyhow::Result<()> {
    let (tasks, nodes, objects) = manager.store().read(|state| {
        let mut tasks: BTreeMap<TaskState, i64> = BTreeMap::new();
        for task in state.tasks.values() {
            *tasks.entry(task.status.state).or_default() += 1;
        }
        let mut nodes: BTreeMap<String, i64> = BTreeMap::new();
        for node in state.nodes.values() {
            *nodes.entry(format!("{:?}", node.status.state).to_lowercase()).or_default() += 1;
        }
        let objects = [
            ("service", state.services.len()),
            ("network", state.networks.len()),
            ("secret", state.secrets.values().filter(|secret| !secret.is_hidden()).count()),
            ("config", state.configs.len()),
        ];
        (tasks, nodes, objects)
    });
    certificates(&Families(registry), manager.proxy_certificates())?;
    protections(
        &Families(registry),
        (shoal_standbys::statuses(manager), shoal_backups::overview(manager)),
    )?;
    sizes(&Families(registry), tasks, nodes, &objects)
}

/// The validity of the HTTP proxy's certificates, by first name. For equal names the later end wins.
pub(super) fn certificates(
    families: &Families<'_>,
    all: Vec<CertificateStatus>,
) -> anyhow::Result<()> {
    let help = "Expiry time of an HTTP proxy certificate, in seconds since the Unix epoch. Only the leader reports this metric.";
    let ends = families.gauge("shoal_http_certificate_end_seconds", help, &["name"])?;
    let help = "Time from which an HTTP proxy certificate is valid, in seconds since the Unix epoch. Only the leader reports this metric.";
    let starts = families.gauge("shoal_http_certificate_start_seconds", help, &["name"])?;
    for certificate in all {
        let Some(name) = certificate.names.first() else { continue };
        let Some((start, end)) = certificate.valid else { continue };
        let latest = ends.with_label_values(&[name]);
        if end > latest.get() {
            latest.set(end);
            starts.with_label_values(&[name]).set(start);
        }
    }
    Ok(())
}

/// The ages of standby copies, and the times of backups.
pub(super) fn protections(
    families: &Families<'_>,
    (pairs, backups): (Vec<StandbyStatus>, BackupOverview),
) -> anyhow::Result<()> {
    let help = "Age of a volume's standby copy. Only the leader has it, once the copy is complete.";
    let ages = families.gauge("shoal_manager_standby_age_seconds", help, &["volume", "standby"])?;
    for pair in pairs.iter().filter(|pair| pair.state != "taken-over") {
        for (volume, age) in pair.volumes.iter().filter_map(|name| Some((name, pair.age?))) {
            ages.with_label_values(&[volume, &pair.standby]).set(age.try_into()?);
        }
    }
    let help = "Time of the last successful backup or restore test, in seconds since the Unix \
                epoch; 0 for never. Only the leader reports this metric.";
    let times = families.gauge("shoal_manager_backup_success_seconds", help, &["name", "step"])?;
    for one in &backups.series {
        for (step, attempts) in [("backup", &one.history.backup), ("test", &one.history.test)] {
            let time = attempts.succeeded.unwrap_or_default();
            times.with_label_values(&[&*one.name, step]).set(time.0 / 1_000_000_000);
        }
    }
    Ok(())
}

/// The numbers of tasks and nodes by state, and of other objects by kind.
pub(super) fn sizes(
    families: &Families<'_>,
    mut tasks: BTreeMap<TaskState, i64>,
    mut nodes: BTreeMap<String, i64>,
    objects: &[(&str, usize)],
) -> anyhow::Result<()> {
    let by_state =
        families.gauge("shoal_manager_tasks", "Tasks of the cluster by state.", &["state"])?;
    for state in TaskState::ALL {
        by_state.with_label_values(&[state.as_str()]).set(tasks.remove(&state).unwrap_or(0));
    }
    let by_state =
        families.gauge("shoal_manager_nodes", "Nodes of the cluster by state.", &["state"])?;
    for state in ["unknown", "down", "ready", "disconnected"] {
        by_state.with_label_values(&[state]).set(nodes.remove(state).unwrap_or(0));
    }
    let by_kind =
        families.gauge("shoal_manager_objects", "Objects of the cluster by kind.", &["kind"])?;
    for (kind, count) in objects {
        by_kind.with_label_values(&[*kind]).set(i64::try_from(*count)?);
    }
    Ok(())
}

//! Metrics of the cluster, on a manager.
use super::Families;
use prometheus::Registry;
use shoal_labels::STANDBY;
use shoal_manager::Manager;
use shoal_model::{
    ServiceTaskCounts, State, TaskState,
    access::TOKENS,
    backups::BackupOverview,
    floating::AddressStatus,
    protection::{PROTECTIONS, Protection},
    standby::{Policy, StandbyStatus},
};
use shoal_routes::CertificateStatus;
use std::collections::BTreeMap;

pub(super) const NANOS_PER_SECOND: i64 = 1_000_000_000;

pub(super) fn of_manager(registry: &Registry, manager: &Manager) -> anyhow::Result<()> {
    leadership(&Families(registry), Leader::known_to(manager))?;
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
    super::access::tokens(
        &Families(registry),
        &manager.store().read(|state| TOKENS.values(state)),
    )?;
    let protected = manager.store().read(|state| PROTECTIONS.values(state));
    standbys(&Families(registry), &shoal_standbys::statuses(manager), &protected)?;
    backups(&Families(registry), &shoal_backups::overview(manager))?;
    addresses(&Families(registry), &shoal_floating_addresses::statuses(manager))?;
    replicas(&Families(registry), &manager.store().read(replica_counts))?;
    sizes(&Families(registry), tasks, nodes, &objects)
}

/// Who leads, as far as one manager knows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leader {
    Itself,
    Another,
    Nobody,
}

impl Leader {
    fn known_to(manager: &Manager) -> Leader {
        if manager.store().is_leader() {
            Leader::Itself
        } else if manager.leader().is_some_and(|leader| leader != manager.node_id()) {
            Leader::Another
        } else {
            Leader::Nobody
        }
    }
}

/// Every manager reports both gauges, so that an alert never depends on a missing series.
pub(super) fn leadership(families: &Families<'_>, leader: Leader) -> anyhow::Result<()> {
    let is_leader =
        families.gauge("shoal_manager_leader", "Whether this manager is the leader.", &[])?;
    is_leader.with_label_values::<&str>(&[]).set((leader == Leader::Itself).into());
    let help = "Whether this manager knows a leader. Without one, its other metrics of the \
                cluster are outdated.";
    let has_leader = families.gauge("shoal_manager_has_leader", help, &[])?;
    has_leader.with_label_values::<&str>(&[]).set((leader != Leader::Nobody).into());
    Ok(())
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

/// The state of standby copies. A volume that several services protect is listed under the first.
pub(super) fn standbys(
    families: &Families<'_>,
    pairs: &[StandbyStatus],
    protected: &[Protection],
) -> anyhow::Result<()> {
    let help = "Age of a volume's standby copy. Only the leader has it, once the copy is complete.";
    let labels = &["volume", "standby", "service_name"];
    let ages = families.gauge("shoal_manager_standby_age_seconds", help, labels)?;
    let help = "Whether a volume's standby is reachable and has a complete copy. Only the leader \
                reports this metric.";
    let ready = families.gauge("shoal_manager_standby_ready", help, labels)?;
    let help = "Configured time between a standby's syncs. Only the leader reports this metric.";
    let intervals = families.gauge("shoal_manager_standby_interval_seconds", help, labels)?;
    let with_standby = protected.iter().filter(|it| it.labels.contains_key(STANDBY));
    let by_volume = BTreeMap::from_iter(with_standby.rev().map(|it| (it.volume.as_str(), it)));
    for pair in pairs.iter().filter(|pair| pair.state != "taken-over") {
        for volume in &pair.volumes {
            let protection = by_volume.get(volume.as_str());
            let service = protection.map_or("", |it| &it.service);
            let labels = [volume.as_str(), pair.standby.as_str(), service];
            ready.with_label_values(&labels).set(pair.age.is_some().into());
            if let Some(protection) = protection
                && let Ok(Some(policy)) = Policy::parse(&protection.labels)
            {
                intervals.with_label_values(&labels).set(policy.interval.as_secs().try_into()?);
            }
            if let Some(age) = pair.age {
                ages.with_label_values(&labels).set(age.try_into()?);
            }
        }
    }
    Ok(())
}

/// The results and schedules of backups.
pub(super) fn backups(families: &Families<'_>, overview: &BackupOverview) -> anyhow::Result<()> {
    let help = "Time of the last successful backup or restore test, in seconds since the Unix \
                epoch; 0 for never. Only the leader reports this metric.";
    let labels = &["name", "step", "service_name"];
    let times = families.gauge("shoal_manager_backup_success_seconds", help, labels)?;
    let help = "Failed backups or restore tests since the last success. Only the leader reports \
                this metric.";
    let failures = families.gauge("shoal_manager_backup_failures", help, labels)?;
    let help = "Time at which the next backup is due, in seconds since the Unix epoch. Only the \
                leader reports this metric.";
    let due =
        families.gauge("shoal_manager_backup_due_seconds", help, &["name", "service_name"])?;
    for one in &overview.series {
        // The backup of the cluster's state belongs to no service.
        let service = match one.name.rsplit_once('@') {
            Some(("", _)) | None => "",
            Some((_, service)) => service,
        };
        for (step, attempts) in [("backup", &one.history.backup), ("test", &one.history.test)] {
            let labels = [&*one.name, step, service];
            let time = attempts.succeeded.unwrap_or_default();
            times.with_label_values(&labels).set(time.0 / NANOS_PER_SECOND);
            failures.with_label_values(&labels).set(attempts.failures.into());
        }
        if let Some(next) = one.next {
            due.with_label_values(&[&*one.name, service]).set(next.0 / NANOS_PER_SECOND);
        }
    }
    Ok(())
}

/// The holders of floating addresses, and how many nodes could replace them.
pub(super) fn addresses(families: &Families<'_>, all: &[AddressStatus]) -> anyhow::Result<()> {
    let help = "1 with the host name of the node that holds a floating IP, or 0 if no node does. \
                Only the leader reports this metric.";
    let held = families.gauge("shoal_manager_address_held", help, &["address", "holder"])?;
    let help =
        "Nodes that are ready to take over a floating IP. Only the leader reports this metric.";
    let candidates = families.gauge("shoal_manager_address_candidates", help, &["address"])?;
    for status in all {
        let address = status.address.to_string();
        let holder = status.node.as_deref().unwrap_or_default();
        held.with_label_values(&[&*address, holder]).set(status.node.is_some().into());
        candidates.with_label_values(&[&address]).set(status.candidates.len().try_into()?);
    }
    Ok(())
}

/// By service name. Jobs are left out, because a finished job would seem to lack tasks.
fn replica_counts(state: &State) -> BTreeMap<String, ServiceTaskCounts> {
    let services = state.services.values().filter(|service| !service.mode().is_job());
    services.map(|it| (it.name().to_owned(), ServiceTaskCounts::of(state, it))).collect()
}

/// The two numbers of `service ls`.
pub(super) fn replicas(
    families: &Families<'_>,
    services: &BTreeMap<String, ServiceTaskCounts>,
) -> anyhow::Result<()> {
    let help = "Tasks that a replicated or global service should have.";
    let desired = families.gauge("shoal_manager_replicas_desired", help, &["service"])?;
    let help = "Running tasks of a replicated or global service.";
    let running = families.gauge("shoal_manager_replicas_running", help, &["service"])?;
    for (service, counts) in services {
        desired.with_label_values(&[service]).set(counts.desired.try_into()?);
        running.with_label_values(&[service]).set(counts.running.try_into()?);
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

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus::TextEncoder;

    fn samples(leader: Leader) -> Vec<String> {
        let registry = Registry::new();
        leadership(&Families(&registry), leader).unwrap();
        let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn every_manager_reports_whether_it_leads_and_whether_anyone_does() {
        assert_eq!(
            samples(Leader::Itself),
            ["shoal_manager_has_leader 1", "shoal_manager_leader 1"]
        );
        assert_eq!(
            samples(Leader::Another),
            ["shoal_manager_has_leader 1", "shoal_manager_leader 0"]
        );
        assert_eq!(
            samples(Leader::Nobody),
            ["shoal_manager_has_leader 0", "shoal_manager_leader 0"]
        );
    }
}

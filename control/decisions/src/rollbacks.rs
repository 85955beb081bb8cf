//! What the previous specification of a service keeps from being taken away.
//!
//! While an update may still fail, its rollback needs the secrets, configs, networks and ports from
//! before. They are free as soon as the update has succeeded. That is earlier than its state says
//! `completed`, since Docker's client returns earlier, too, and scripts remove the old secret then.
use crate::{orchestrator::monitor, ports::fixed_ports, spec::network_of};
use shoal_model::{
    DependencyKind, Network, Service, State, Task, TaskState, Timestamp, UpdateState, attachments,
    docker, publishes_ports, references,
};

/// An object that cannot be taken away yet. Begins with SwarmKit's text for objects in use.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{object} is in use by the following service: {service}, which needs it if its update is \
     rolled back; {}",
    if *paused {
        "that update is paused, so roll it back or update the service again"
    } else {
        "try again when that update has completed"
    }
)]
pub struct NeededForRollback {
    object: String,
    service: String,
    paused: bool,
}

/// Checks that no rollback needs a secret or a config.
pub fn check_dependency_unneeded(
    state: &State,
    kind: DependencyKind,
    id: &str,
    now: Timestamp,
) -> Result<(), NeededForRollback> {
    let Some(dependency) = state.dependencies(kind).get(id) else { return Ok(()) };
    check(state, now, |_, previous| {
        let mut all = previous.task_template.iter().flat_map(references);
        all.any(|one| one == (kind, id)).then(|| format!("{kind} '{}'", dependency.name))
    })
}

/// Checks that no rollback needs a network.
pub fn check_network_unneeded(
    state: &State,
    network: &Network,
    now: Timestamp,
) -> Result<(), NeededForRollback> {
    check(state, now, |_, previous| {
        let mut all = attachments(previous).iter().filter_map(|a| network_of(state, a));
        let needed =
            all.any(|n| n.id == network.id) || network.ingress && publishes_ports(previous);
        needed.then(|| format!("network {}", network.id))
    })
}

/// Checks that no automatic rollback needs a port that `spec` publishes. A rollback by hand is
/// refused instead, so that a port can move from one service to another at once. `service` is the
/// id of the service of `spec`, if it exists already.
pub fn check_ports_unneeded(
    state: &State,
    service: Option<&str>,
    spec: &docker::ServiceSpec,
    now: Timestamp,
) -> Result<(), NeededForRollback> {
    let (mesh, host) = fixed_ports(spec);
    if mesh.is_empty() && host.is_empty() {
        return Ok(());
    }
    check(state, now, |other, previous| {
        if service == Some(other.id.as_str()) || !rolls_back_by_itself(other) {
            return None;
        }
        let (other_mesh, other_host) = fixed_ports(previous);
        // Services share a port in mode `host`.
        let of_mesh = other_mesh.iter().find(|key| mesh.contains(key) || host.contains(key));
        let (_, port) = of_mesh.or_else(|| other_host.intersection(&mesh).next())?;
        Some(format!("port '{port}'"))
    })
}

/// `needs` names the object if the previous specification of a service needs it.
fn check(
    state: &State,
    now: Timestamp,
    needs: impl Fn(&Service, &docker::ServiceSpec) -> Option<String>,
) -> Result<(), NeededForRollback> {
    for service in state.services.values() {
        let update = service.update_status.as_ref().map(|status| status.state);
        let paused = update == Some(UpdateState::Paused);
        // An update has no state until the orchestrator has seen it.
        let open = paused || matches!(update, None | Some(UpdateState::Updating));
        let changed = service.previous_spec_version != service.spec_version;
        let previous = service.previous_spec.as_ref().filter(|_| open && changed);
        if let Some(object) = previous.and_then(|previous| needs(service, previous))
            && (paused || may_fail(state, service, now))
        {
            return Err(NeededForRollback { object, service: service.name().to_owned(), paused });
        }
    }
    Ok(())
}

/// Whether a task is still to be replaced, to start or to be judged. Before an automatic rollback, also whether
/// one is still monitored.
fn may_fail(state: &State, service: &Service, now: Timestamp) -> bool {
    let monitor = monitor(service.spec.update_config.as_ref().and_then(|config| config.monitor));
    let updating = service.update_status.is_some();
    let is_monitored = |since| rolls_back_by_itself(service) && now.since(since) < monitor;
    let is_open = |task: &Task| match task.spec_version == service.spec_version {
        true => updating && task.times.running.is_none_or(is_monitored),
        false => !task.status.state.is_terminal(),
    };
    let mut wanted =
        state.tasks_of_service(&service.id).filter(|t| t.desired <= TaskState::Running);
    // The update of a job is its next run.
    !service.mode().is_job() && wanted.any(|task| is_open(task) || service.awaits_verdict(task))
}

fn rolls_back_by_itself(service: &Service) -> bool {
    let action = service.spec.update_config.as_ref().and_then(|config| config.failure_action);
    action == Some(docker::ServiceSpecUpdateConfigFailureActionEnum::ROLLBACK)
}

#[cfg(test)]
mod tests;

//! Explains one service: what its tasks wait for, where another one would go, what its update waits
//! for, and why running tasks get no connections.
use super::{
    HealthReports, nodes, plural,
    policies::{Unenforced, unenforced},
    reports::{is_to_blame, span},
    services,
};
use crate::{liveness::serves, scheduler::candidates, serving::Serving, volumes::Volumes};
use shoal_labels::{ALLOW_FROM, ALLOW_TO, CANARY_WEIGHT, WATCH, Watch};
use shoal_model::{
    ExplainedNode, ExplainedTask, Node, NodeState, PUBLISH_ADDRESSES_LABEL, PortAddresses, Service,
    ServiceExplanation, ServiceTaskCounts, State, Task, TaskState, TaskStatus, Timestamp,
    UpdateStatus, cluster_attachments, hooks::HookPoint, host_mode_ports, requested_ports,
};
use std::{cell::Cell, sync::Arc};

/// Explains the service with this id. `None` if there is none.
pub fn explain_service(
    state: &State,
    health: &HealthReports,
    id: &str,
    now: Timestamp,
) -> Option<ServiceExplanation> {
    let service = state.services.get(id)?;
    let counts = ServiceTaskCounts::of(state, service);
    let iteration = service.iteration();
    let wanted = state.tasks_of_service(id).filter(|task| {
        task.is_wanted() && !task.status.state.is_terminal() && task.job_iteration == iteration
    });
    let (running, waiting): (Vec<&Task>, Vec<&Task>) =
        wanted.partition(|task| task.status.state == TaskState::Running);
    let unused = running.iter().filter_map(|task| {
        let reason = why_unused(state, health, service, task)?;
        Some(explained(state, task, reason))
    });
    let (next, volumes) = (next_task(state, service, now), Volumes::of(state));
    let by_volumes = volumes.refusals(&next);
    let nodes = candidates(state, &next, now).into_iter().map(|candidate| {
        let refusal = candidate.refusal.map(|(_, why)| why).or_else(|| by_volumes(candidate.node));
        let node = candidate.node.hostname().to_owned();
        ExplainedNode { node, tasks: candidate.of_service, refusal: refusal.unwrap_or_default() }
    });
    let mut nodes: Vec<ExplainedNode> = nodes.collect();
    nodes.sort_by_key(|node| !node.refusal.is_empty());
    let stopped = services::is_stopped(service, counts).then_some(id).into_iter().collect();
    let mut findings =
        services::findings(state, &volumes, service, counts, now, &Cell::new(usize::MAX));
    findings.extend(crate::exits::findings(state, service));
    findings.extend(nodes::of_service(state, id, &stopped));
    findings.extend(super::unanswering::findings(state, health, |other| other.id == id));
    findings.extend(super::traffic::findings(state, health, |other| other.id == id));
    findings.extend(super::far_calls::findings(state, |other| other.id == id));
    findings.extend(super::checks::findings(state, health, |other| other.id == id));
    findings.extend(super::ports::findings(state, |other| other.id == id));
    let unenforced = unenforced(state, service);
    findings.extend(unenforced.iter().map(|rule| rule.finding.clone()));
    Some(ServiceExplanation {
        id: service.id.clone(),
        name: service.name().to_owned(),
        running: counts.running,
        desired: counts.desired,
        scaling: Vec::new(),
        findings,
        waiting: waiting
            .iter()
            .take(ServiceExplanation::MAX_ENTRIES)
            .map(|task| explained(state, task, why_waiting(state, task, now)))
            .collect(),
        unused: unused.take(ServiceExplanation::MAX_ENTRIES).collect(),
        access: access(state, service, &unenforced),
        frontends: crate::traffic::summary(state, service),
        next_run: service.schedule().map(|status| status.next),
        update: service
            .update_status
            .as_ref()
            .and_then(|status| update(state, service, status, &waiting, now))
            .unwrap_or_default(),
        nodes: nodes.into_iter().take(ServiceExplanation::MAX_ENTRIES).collect(),
    })
}

fn explained(state: &State, task: &Task, reason: String) -> ExplainedTask {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    ExplainedTask {
        name: task.name.clone(),
        node: node.map(|node| node.hostname().to_owned()).unwrap_or_default(),
        state: task.status.state.as_str().to_owned(),
        reason,
        since: task.status.since,
    }
}

pub(super) fn why_waiting(state: &State, task: &Task, now: Timestamp) -> String {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    if node.is_some_and(|node| node.status.state == NodeState::Down) {
        return "its node is down".to_owned();
    }
    if !task.status.err.is_empty() {
        return task.status.err.clone();
    }
    match task.status.state {
        TaskState::New => "the task is waiting for its addresses".to_owned(),
        TaskState::Pending => "the task is waiting for a node".to_owned(),
        TaskState::Assigned | TaskState::Accepted => {
            "the node has not started the task yet".to_owned()
        }
        TaskState::Preparing => "the node is pulling the image".to_owned(),
        TaskState::Ready if task.not_before > now => {
            format!("the restart delay ends in {}", span(task.not_before.since(now)))
        }
        TaskState::Ready
            if task.desired == TaskState::Running
                && shoal_model::SharedNetwork::of(&task.spec).is_some() =>
        {
            task.status.message.clone()
        }
        TaskState::Ready => "the task starts when its predecessor has stopped".to_owned(),
        TaskState::Starting if !task.status.message.contains(HookPoint::PostStart.key()) => {
            "its health check has not succeeded yet".to_owned()
        }
        _ => task.status.message.clone(),
    }
}

/// Why a running task gets no connections from some or all nodes. `None`: it gets them.
fn why_unused(
    state: &State,
    health: &HealthReports,
    service: &Service,
    task: &Task,
) -> Option<String> {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    if node.is_none_or(|node| !serves(Some(service), node)) {
        return Some("its node is down".to_owned());
    }
    let publishes =
        !requested_ports(&service.spec).is_empty() || !host_mode_ports(&service.spec).is_empty();
    if !publishes && cluster_attachments(&service.spec) == 0 {
        return Some("the service has no published port and is on no overlay network".to_owned());
    }
    match Serving::of(state, task) {
        Serving::Withdrawn => return Some("it fails its readiness check".to_owned()),
        Serving::SecondName => return Some("it passes only its second check".to_owned()),
        Serving::No | Serving::Ready => {}
    }
    let ejects = |node: &&Node| {
        let mut ejected = health.get(&node.id).into_iter().flat_map(|health| &health.ejected);
        ejected.any(|e| e.task == task.id) && is_to_blame(state, health, task, node)
    };
    let ejecting: Vec<&str> = state.nodes.values().filter(ejects).map(Node::hostname).collect();
    let names = super::list(&ejecting);
    (!ejecting.is_empty()).then(|| {
        format!(
            "the task refuses connections or does not respond, and is avoided at times by {names}"
        )
    })
}

/// Labels that decide who may connect, or how many do.
fn access(state: &State, service: &Service, unenforced: &[Unenforced]) -> Vec<String> {
    let options = &state.service_config(&service.id).traffic;
    let mut access = Vec::new();
    let promise = |label: &str, value: &str, promise: String| {
        if unenforced.iter().any(|rule| rule.label == label) {
            format!("{label}={value} is not enforced everywhere, so others can connect, too")
        } else {
            promise
        }
    };
    if let Some(label) = PortAddresses::label(&service.spec) {
        access.push(format!("ports are open only at {label} (label {PUBLISH_ADDRESSES_LABEL})"));
    }
    if let Some(allowed) = options.policy() {
        let allowed = allowed.join(", ");
        let text = format!("only these may connect to it: {allowed} (label {ALLOW_FROM})");
        access.push(promise(ALLOW_FROM, &allowed, text));
    }
    if shoal_model::has_egress_policy(&service.spec) {
        access.push(match Watch::read(&service.spec.labels) {
            Ok(Some(Watch::All)) => {
                format!(
                    "the service is watched, so none of its connections is refused (label {WATCH})"
                )
            }
            Ok(Some(Watch::Egress)) => {
                format!("the service is watched, and reaches everything outside (label {WATCH})")
            }
            _ => format!("outside the cluster it reaches only what label {ALLOW_TO} lists"),
        });
    }
    access.extend(crate::exits::describe(state, &service.spec));
    for (label, clients) in options.clients.labels() {
        let text = format!("its published ports have a list of clients: {label}={clients}");
        access.push(promise(label, &clients, text));
    }
    if let Some(canary) = &options.canary {
        access.push(format!(
            "it gets {} % of the connections to {} (label {CANARY_WEIGHT})",
            canary.weight, canary.of
        ));
    }
    access
}

/// What an update or a rollback waits for, or why the update was rolled back. `None`: it is complete
/// as the user has asked.
fn update(
    state: &State,
    service: &Service,
    status: &UpdateStatus,
    waiting: &[&Task],
    now: Timestamp,
) -> Option<String> {
    let what = if status.is_rollback() { "the rollback" } else { "the update" };
    let reason = services::why_update_failed(status);
    if status.is_paused() {
        let reason = reason.unwrap_or_else(|| status.message.clone());
        return Some(format!("{what} has stopped after a failure, and waits for you: {reason}"));
    }
    if !status.in_progress() {
        return reason.map(|reason| format!("the update was rolled back: {reason}"));
    }
    if let Some(reason) = crate::stale_nodes::update_waits(service) {
        return Some(format!("{what} is {reason}"));
    }
    if service.is_on_probation() && waiting.is_empty() {
        return Some(status.message.clone());
    }
    if let Some(until) = status.monitored_until.filter(|until| *until > now) {
        let left = span(until.since(now));
        return Some(format!("all tasks are replaced; {what} watches them for another {left}"));
    }
    let new = |task: &Task| task.spec_version == service.spec_version;
    if let Some(task) = waiting.iter().find(|task| new(task)) {
        let reason = why_waiting(state, task, now);
        return Some(format!("{what} waits for {}: {reason}", task.name));
    }
    let old = state.tasks_of_service(&service.id).filter(|task| task.is_wanted() && !new(task));
    let left = plural(old.count(), "task");
    Some(format!(
        "{what} is monitoring the new tasks or waiting for its delay; still to be replaced: {left}"
    ))
}

/// A task that waits for a node, or else the next one that the orchestrator would create.
fn next_task(state: &State, service: &Service, now: Timestamp) -> Task {
    let mut tasks = state.tasks_of_service(&service.id);
    if let Some(waiting) = tasks.find(|task| task.awaits_scheduling()) {
        return waiting.with_current_spec(service).into_owned();
    }
    let template = state.template(&service.id, service.spec_version).cloned();
    let template = template
        .unwrap_or_else(|| Arc::new(service.spec.task_template.clone().unwrap_or_default()));
    let present = state.tasks_of_service(&service.id).next();
    let status = TaskStatus::new(TaskState::Pending, now);
    Task {
        spec_version: service.spec_version,
        not_before: now,
        // Their drivers are among the requirements.
        networks: present.map(|task| task.networks.clone()).unwrap_or_default(),
        job_iteration: service.iteration(),
        ..Task::new(String::new(), service.id.clone(), template, status)
    }
}

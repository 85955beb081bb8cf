//! Tasks that write to a host path, and that nothing keeps on their node.
use super::{finding, list};
use crate::{
    schedules::label,
    volumes::{host_paths, is_tied, suitable_nodes},
};
use shoal_labels::{BIND_PATHS, BINDS};
use shoal_model::{Fault, Finding, Service, Severity, State, TaskState, binds::is_within};

pub(super) fn findings(state: &State) -> impl Iterator<Item = Finding> {
    state.services.values().filter_map(|service| not_kept(state, service))
}

fn not_kept(state: &State, service: &Service) -> Option<Finding> {
    let template = service.spec.task_template.as_ref()?;
    let mut paths = Vec::from_iter(host_paths::written(template));
    let is_decided = [BINDS, BIND_PATHS].iter().any(|name| label(&service.spec, name).is_some());
    if paths.is_empty() || is_decided || !service.is_single() || service.mode().is_job() {
        return None;
    }
    let task =
        state.tasks_of_service(&service.id).find(|it| it.status.state == TaskState::Running)?;
    let node = state.nodes.get(task.occupied_node()?)?;
    let shared = &node.description.as_ref()?.network_mounts;
    paths.retain(|path| !shared.iter().any(|point| is_within(path, point)));
    if paths.is_empty()
        || is_tied(state, service, task)
        || suitable_nodes(state, template).len() < 2
    {
        return None;
    }
    let name = service.name();
    let what = format!(
        "the service's task writes to {} on {}, and its next task may start on another node \
         without that data",
        list(&Vec::from_iter(paths.iter().map(String::as_str))),
        node.hostname()
    );
    let remedy = format!(
        "keep the task on that node: `shoal service update --label-add {BINDS}=keep {name}`; if \
         any node's directory will do, use {BINDS}=free"
    );
    Some(finding(Severity::Warning, Fault::BindNotKept, &format!("service {name}"), what, remedy))
}

//! Tasks, and the logs of tasks and services.
use super::{methods::get, ok, ok_blocking};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    convert::tasks::TaskViews,
    error::{Answer, ApiError},
    filters::Filters,
    limits::Limits,
    lookup,
    params::Params,
    stream,
};
use axum::{
    Extension, Router,
    body::Bytes,
    extract::{Path, State},
};
use bytes::BytesMut;
use futures_util::StreamExt;
use shoal_model::{
    LogLine, LogSelector, NodeState, Service, State as Cluster, Task, TaskState, docker,
};
use std::collections::BTreeSet;

const FILTERS: [&str; 8] =
    ["id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/tasks", get(list))
        .route("/tasks/{task}", get(inspect))
        .route("/tasks/{task}/logs", get(logs))
}

/// Filters, with names replaced by ids.
struct TaskFilter {
    filters: Filters,
    services: Option<BTreeSet<String>>,
    nodes: Option<BTreeSet<String>>,
    current: Option<bool>,
}

impl TaskFilter {
    fn new(state: &Cluster, filters: Filters, this_node: &str) -> Result<TaskFilter, ApiError> {
        let services: Result<BTreeSet<String>, ApiError> = filters
            .values("service")
            .map(|r| lookup::service(state, r).map(|s| s.id.clone()))
            .collect();
        let nodes: Result<BTreeSet<String>, ApiError> = filters
            .values("node")
            .map(|r| match r {
                "self" => Ok(this_node.to_owned()),
                _ => lookup::node(state, r).map(|n| n.id.clone()),
            })
            .collect();
        let mut states = vec![""];
        states.extend(TaskState::ALL.iter().map(|state| state.as_str()));
        filters.one_of("desired-state", &states)?;
        Ok(TaskFilter {
            services: Some(services?).filter(|s| !s.is_empty()),
            nodes: Some(nodes?).filter(|n| !n.is_empty()),
            current: filters.flag("_up-to-date")?,
            filters,
        })
    }

    /// Tasks that may match: those of the services or nodes that the filter names, else all.
    fn candidates<'a>(&'a self, state: &'a Cluster) -> Box<dyn Iterator<Item = &'a Task> + 'a> {
        match (&self.services, &self.nodes) {
            (Some(ids), _) => Box::new(ids.iter().flat_map(move |id| state.tasks_of_service(id))),
            (None, Some(ids)) => Box::new(ids.iter().flat_map(move |id| state.tasks_of_node(id))),
            (None, None) => Box::new(state.tasks.values()),
        }
    }

    fn matches(&self, state: &Cluster, task: &Task) -> bool {
        // Such a task only holds its addresses. `stack rm` would wait for it until the node is back.
        let on = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
        if task.desired == TaskState::Remove
            && on.is_some_and(|n| n.status.state == NodeState::Down)
        {
            return false;
        }
        let f = &self.filters;
        let service = state.services.get(&task.service_id);
        // Such a task only holds its container's files, while its service is stopped.
        if task.desired == TaskState::Remove && task.status.state.is_terminal() && service.is_some()
        {
            return false;
        }
        let current = service.is_some_and(|s| {
            s.spec_version == task.spec_version || s.placement_versions.contains(&task.spec_version)
        });
        let node =
            |nodes: &BTreeSet<String>| task.node_id.as_ref().is_some_and(|n| nodes.contains(n));
        f.prefix("id", &task.id)
            && f.prefix("name", &task.name)
            && f.word("desired-state", task.docker_desired_state().as_str())
            && f.exact("runtime", "container")
            && self.services.as_ref().is_none_or(|s| s.contains(&task.service_id))
            && self.nodes.as_ref().is_none_or(node)
            && self.current.is_none_or(|wanted| wanted == current)
            && f.cluster_labels("label", |name| label_of(service, task, name))
    }
}

/// A label of a task's service. If the service was removed, that of the task's container, which has
/// the stack's name, too. So the tasks of a removed stack are listed until they have ended.
fn label_of<'a>(service: Option<&'a Service>, task: &'a Task, name: &str) -> Option<&'a str> {
    let labels = match service {
        Some(service) => service.spec.labels.as_ref(),
        None => task.spec.container_spec.as_ref()?.labels.as_ref(),
    };
    labels?.get(name).map(String::as_str)
}

async fn list(State(ctx): State<ApiContext>, limits: Limits, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &FILTERS)?;
    let this_node = ctx.swarm.info().node_id;
    let tasks = ctx.read(|state| {
        let filter = TaskFilter::new(state, filters, &this_node)?;
        let matching = filter.candidates(state).filter(|task| filter.matches(state, task));
        let scope = limits.scope(state);
        let matching = matching.filter(|task| scope.as_ref().is_none_or(|it| it.has_task(task)));
        Ok::<_, ApiError>(TaskViews::of(state, matching))
    })??;
    ok_blocking(move || tasks.json().collect()).await
}

async fn inspect(State(ctx): State<ApiContext>, Path(reference): Path<String>) -> Answer {
    let task = ctx.read(|state| {
        lookup::task(state, &reference).map(|task| TaskViews::of(state, std::iter::once(task)))
    })??;
    Ok(ok(task.json().next().unwrap_or_default()))
}

async fn logs(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(reference): Path<String>,
    params: Params,
) -> Answer {
    let (tty, task, service) = ctx.read(|state| {
        lookup::task(state, &reference)
            .map(|task| (has_terminal(Some(&*task.spec)), task.id.clone(), task.service_id.clone()))
    })??;
    log_answer(&ctx, version, &params, tty, LogSelector::Tasks(vec![task]), service).await
}

/// Whether containers of a template have a terminal: their logs are not framed.
pub(super) fn has_terminal(template: Option<&docker::TaskSpec>) -> bool {
    let container = template.and_then(|t| t.container_spec.as_ref());
    container.and_then(|c| c.tty).unwrap_or(false)
}

/// Streams the logs of a service or of its tasks.
pub(super) async fn log_answer(
    ctx: &ApiContext,
    version: ApiVersion,
    params: &Params,
    tty: bool,
    of: LogSelector,
    service: String,
) -> Answer {
    // Docker's errors. For the log of a container, any negative number means all.
    match params.get("tail").unwrap_or("all") {
        "" | "all" => {}
        text => match text.parse::<i64>() {
            Ok(0..) => {}
            Ok(_) => return Err(ApiError::bad("negative tail values not supported")),
            Err(_) => {
                let text = "tail value must be a positive integer or \"all\"";
                return Err(ApiError::bad(text));
            }
        },
    }
    let (options, prefix) = stream::log_options(params)?;
    let details = params.flag("details");
    let lines = ctx.swarm.service_logs(of, options).await?;
    let framed = move |line: LogLine| {
        let details = details.then(|| {
            let context =
                [("node", line.node_id), ("service", service.clone()), ("task", line.task_id)];
            let context = context.map(|(kind, id)| (format!("com.docker.swarm.{kind}.id"), id));
            stream::details(&line.attributes.into_iter().chain(context).collect())
        });
        let text = prefix.put(line.time, details.as_deref(), &line.line);
        if tty { Bytes::from(text) } else { stream::frame(line.stderr, &text) }
    };
    let chunks = lines.map(move |lines| match lines {
        Ok(lines) => {
            let mut frames = BytesMut::new();
            lines.into_iter().for_each(|line| frames.extend_from_slice(&framed(line)));
            frames.freeze()
        }
        // Docker's text. In a frame of the third stream it makes the client fail.
        Err(error) => {
            let text = format!("Error grabbing logs: {error}\n");
            if tty { Bytes::from(text) } else { stream::error_frame(&text) }
        }
    });
    Ok(stream::streaming(version.stream_type(tty), chunks))
}

#[cfg(test)]
mod tests;

//! Checks that the object in a path belongs to a token's stacks.
//!
//! The path then gets the object's whole id, so that the handler cannot find another one. A request about
//! a container goes to the node of its task, whichever node the client has named.
use super::{
    bare_path,
    table::{Object, Route, parameter},
    visible::read_json,
};
use crate::{
    cluster::NODE_HEADER,
    context::ApiContext,
    error::{Answer, ApiError},
    limits::forbidden,
    lookup,
    params::{self, Params},
};
use axum::{
    Json,
    body::Body,
    extract::{FromRequestParts, Request},
    http::{HeaderValue, Uri},
    response::{IntoResponse, Response},
};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use shoal_images::Reference;
use shoal_model::{DependencyKind, State, Task, access::Permit, docker};
use shoal_roles::Scope;
use std::collections::VecDeque;

/// Execs that are remembered. The oldest can then no longer be started or inspected.
const MAX_EXECS: usize = 4_096;

/// The execs that tokens have created here. Events and inspections show the ids of others, too, and an
/// admin's may be privileged.
#[derive(Default)]
pub(super) struct Execs(Mutex<VecDeque<Exec>>);

struct Exec {
    id: String,
    token: String,
    node: Option<HeaderValue>,
}

impl Execs {
    pub(super) async fn remember(
        &self,
        permit: &Permit,
        node: Option<HeaderValue>,
        response: Response,
    ) -> Answer {
        let (parts, created) = read_json(response).await?;
        let id = created["Id"].as_str().unwrap_or_default().to_owned();
        let mut all = self.0.lock();
        all.truncate(MAX_EXECS - 1);
        all.push_front(Exec { id, token: permit.name.clone(), node });
        Ok((parts, Json(created)).into_response())
    }

    fn node_of(&self, permit: &Permit, id: &str) -> Result<Option<HeaderValue>, ApiError> {
        let all = self.0.lock();
        let exec = all.iter().find(|exec| exec.id == id && exec.token == permit.name);
        let exec = exec
            .ok_or_else(|| forbidden(permit, "the token did not create this exec at this manager"));
        Ok(exec?.node.clone())
    }
}

/// Whether a name, an id or the beginning of an id is that of a task's container.
pub(super) fn is_container_of(task: &Task, reference: &str) -> bool {
    let container = task.status.container.as_ref();
    container.is_some_and(|it| it.id.starts_with(reference) || task.name == reference)
}

pub(super) async fn check(
    ctx: &ApiContext,
    execs: &Execs,
    permit: &Permit,
    route: &Route,
    request: &mut Request,
) -> Result<(), ApiError> {
    let given = parameter(route.pattern, request.method(), bare_path(request)).unwrap_or_default();
    let mut reference = percent_decode_str(given).decode_utf8_lossy().into_owned();
    let named_node = request.headers_mut().remove(NODE_HEADER);
    let (id, node) = match route.object {
        Object::Nothing => return Ok(()),
        Object::Exec => (None, execs.node_of(permit, &reference)?),
        Object::Container | Object::NewExec | Object::OpenContainer => {
            let exec = match route.object {
                Object::NewExec => Some(read_exec(request).await?),
                Object::OpenContainer => Some(docker::ExecConfig::default()),
                _ => None,
            };
            let found = ctx.read(|state| container(state, permit, &reference, exec.as_ref()))??;
            (Some(found.0), Some(found.1))
        }
        object => {
            if object == Object::ServiceInQuery {
                let (mut parts, body) = std::mem::take(request).into_parts();
                let params = Params::from_request_parts(&mut parts, &()).await;
                *request = Request::from_parts(parts, body);
                let Some(service) = params?.get("service").map(str::to_owned) else {
                    return Ok(());
                };
                reference = service;
            }
            let id = ctx.read(|state| of_cluster(state, permit, object, &reference))??;
            // Each node has the logs of its own ended tasks.
            (id, named_node.filter(|_| object == Object::ServiceName))
        }
    };
    if let Some(node) = node {
        request.headers_mut().insert(NODE_HEADER, node);
    }
    id.map_or(Ok(()), |id| set_id(request, route, &id))
}

fn set_id(request: &mut Request, route: &Route, id: &str) -> Result<(), ApiError> {
    let (whole, bare) = (request.uri().path(), bare_path(request));
    let version = &whole[..whole.len() - bare.len()];
    let path = route.pattern.split_once(' ').unwrap_or_default().1.replacen("{}", id, 1);
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = request.uri().clone().into_parts();
    let invalid = |error: &dyn std::error::Error| ApiError::bad(error.to_string());
    parts.path_and_query =
        Some(format!("{version}{path}{query}").parse().map_err(|e| invalid(&e))?);
    *request.uri_mut() = Uri::from_parts(parts).map_err(|e| invalid(&e))?;
    Ok(())
}

/// Reads the body as the handler will.
async fn read_exec(request: &mut Request) -> Result<docker::ExecConfig, ApiError> {
    let bytes = params::bytes(params::buffer(std::mem::take(request.body_mut())).await).await?;
    *request.body_mut() = Body::from(bytes.clone());
    params::json(Body::from(bytes)).await
}

/// The container's id and its node.
fn container(
    state: &State,
    permit: &Permit,
    reference: &str,
    exec: Option<&docker::ExecConfig>,
) -> Result<(String, HeaderValue), ApiError> {
    let scope = Scope::new(state, permit);
    let mut tasks =
        state.tasks.values().filter(|it| is_container_of(it, reference) && scope.has_task(it));
    let missing = || ApiError::not_found(format!("No such container: {reference}"));
    let (Some(task), None) = (tasks.next(), tasks.next()) else { return Err(missing()) };
    exec.map_or(Ok(()), |exec| scope.check_exec(task, exec))
        .map_err(|why| forbidden(permit, why))?;
    // A worker has reported the id.
    let id = task.status.container.as_ref().map(|container| container.id.clone());
    let id = id.filter(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    id.zip(task.node_id.as_ref().and_then(|node| node.parse().ok())).ok_or_else(missing)
}

/// Returns the id that replaces the reference, if any does.
fn of_cluster(
    state: &State,
    permit: &Permit,
    object: Object,
    reference: &str,
) -> Result<Option<String>, ApiError> {
    let scope = Scope::new(state, permit);
    let file = |kind| {
        lookup::dependency(state, kind, reference)
            .map(|it| (scope.has_dependency(it), Some(&it.id)))
    };
    let (is_own, id) = match object {
        Object::Service | Object::ServiceInQuery => {
            let service = lookup::service(state, reference)?;
            (scope.has_service(service), (object == Object::Service).then_some(&service.id))
        }
        Object::Stack => (scope.has(reference, Some(reference)), None),
        Object::ServiceName => (scope.has_service_named(reference), None),
        Object::Task => {
            lookup::task(state, reference).map(|it| (scope.has_task(it), Some(&it.id)))?
        }
        Object::Secret => file(DependencyKind::Secret)?,
        Object::Config => file(DependencyKind::Config)?,
        Object::Network if ["host", "bridge"].contains(&reference) => (false, None),
        Object::Network if reference == "none" => (true, None),
        Object::Network => {
            let network = lookup::network(state, reference)?;
            (scope.has_network(network) || scope.shares_network(network.name()), Some(&network.id))
        }
        Object::Image => (scope.has_image(&Reference::parse(reference)?), None),
        Object::RunnableImage => (scope.check_image(reference).is_ok(), None),
        Object::Nothing
        | Object::Container
        | Object::NewExec
        | Object::OpenContainer
        | Object::Exec => (false, None),
    };
    match is_own {
        true => Ok(id.cloned()),
        false => Err(forbidden(permit, format_args!("{reference} does not belong to its stacks"))),
    }
}

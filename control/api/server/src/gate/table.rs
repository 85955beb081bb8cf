//! The routes that others than admins may call, and those that the audit log has. Pure.
//!
//! A route that is not here is for admins. A test has their list, and fails for a route that is in neither.
//! Features state the roles of their own routes.
use crate::context::{Access, FeatureRoute, Listing};
use axum::http::Method;

/// Who may call a route, besides admins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Audience {
    /// Even a client without a token.
    Anyone,
    /// Viewers, deployers and the read-only socket.
    Readers,
    /// The read-only socket alone.
    ReadOnlySocket,
    /// Viewers and deployers.
    Viewers,
    /// Deployers.
    Deployers,
}

impl Audience {
    pub(super) fn has_read_only_socket(self) -> bool {
        matches!(self, Anyone | Readers | ReadOnlySocket)
    }
}

/// What the first parameter of a path names, which has to be of the token's stacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Object {
    /// Nothing that belongs to a stack. Handlers that change something check it by `Limits`.
    Nothing,
    Stack,
    Service,
    /// A service that may have been removed.
    ServiceName,
    /// A service in the query, if there is one.
    ServiceInQuery,
    Task,
    Secret,
    Config,
    Network,
    Image,
    /// An image that its services may run, which need not be its own.
    RunnableImage,
    /// The container of a task.
    Container,
    /// The same, for a command in it.
    NewExec,
    /// The same, for its streams, signals and files, which give as much as a command.
    OpenContainer,
    /// An exec that the token has created.
    Exec,
}

/// What a response has, and so how the objects of other stacks are left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shown {
    /// Nothing of other stacks, or its handler has left that out by `Limits`.
    All,
    /// The same, and it has no variables or contents. It may be a stream.
    AsItIs,
    Networks,
    OneNetwork,
    Containers,
    Events,
    Flows,
    Status,
    Balancers,
    Requests,
    Connections,
    Copies,
    Volumes,
    Backups,
    Routes,
    Schedules,
}

/// A route for others than admins.
#[derive(Debug)]
pub(crate) struct Route {
    /// Method and path. `{}` or `{name}` is one part of a path, and `{*}` any number.
    pub(crate) pattern: &'static str,
    pub(super) audience: Audience,
    pub(super) object: Object,
    pub(super) shown: Shown,
}

use {Audience::*, Object::*, Shown::*};

const fn route(pattern: &'static str, audience: Audience, object: Object, shown: Shown) -> Route {
    Route { pattern, audience, object, shown }
}

/// The first that matches counts.
pub(crate) const ROUTES: &[Route] = &[
    route("GET /ui", Anyone, Nothing, AsItIs),
    route("GET /ui/", Anyone, Nothing, AsItIs),
    route("GET /ui/{*}", Anyone, Nothing, AsItIs),
    route("GET /_ping", Readers, Nothing, AsItIs),
    route("HEAD /_ping", Readers, Nothing, AsItIs),
    route("GET /version", Readers, Nothing, All),
    route("GET /info", Readers, Nothing, All),
    route("GET /events", Readers, Nothing, Events),
    route("GET /nodes", Readers, Nothing, All),
    route("GET /nodes/{}", Readers, Nothing, All),
    route("GET /shoal/abilities", Deployers, Nothing, All),
    route("GET /services", Readers, Nothing, All),
    route("GET /services/{}", Readers, Service, All),
    route("GET /services/{}/logs", Viewers, Service, AsItIs),
    route("POST /services/create", Deployers, Nothing, All),
    route("POST /services/{}/update", Deployers, Service, All),
    route("DELETE /services/{}", Deployers, Service, All),
    route("GET /tasks", Readers, Nothing, All),
    route("GET /tasks/{}", Readers, Task, All),
    route("GET /tasks/{}/logs", Viewers, Task, AsItIs),
    route("GET /networks", Readers, Nothing, Networks),
    route("GET /networks/", Readers, Nothing, Networks),
    route("GET /networks/{}", Readers, Network, OneNetwork),
    route("POST /networks/create", Deployers, Nothing, All),
    route("POST /shoal/networks/{}/attachable", Deployers, Network, All),
    route("DELETE /networks/{}", Deployers, Network, All),
    route("GET /secrets", Readers, Nothing, All),
    route("GET /secrets/{}", Readers, Secret, All),
    route("POST /secrets/create", Deployers, Nothing, All),
    route("POST /secrets/{}/update", Deployers, Secret, All),
    route("DELETE /secrets/{}", Deployers, Secret, All),
    route("GET /configs", Readers, Nothing, All),
    route("GET /configs/{}", Readers, Config, All),
    route("POST /configs/create", Deployers, Nothing, All),
    route("POST /configs/{}/update", Deployers, Config, All),
    route("DELETE /configs/{}", Deployers, Config, All),
    route("GET /containers/json", Readers, Nothing, Containers),
    route("GET /containers/{}/json", Readers, Container, All),
    route("GET /containers/{}/stats", Readers, Container, AsItIs),
    route("GET /containers/{}/logs", Viewers, Container, AsItIs),
    route("POST /containers/{}/exec", Deployers, NewExec, All),
    route("POST /containers/{}/attach", Deployers, OpenContainer, AsItIs),
    route("POST /containers/{}/resize", Deployers, OpenContainer, AsItIs),
    route("POST /containers/{}/kill", Deployers, OpenContainer, AsItIs),
    route("GET /containers/{}/archive", Deployers, OpenContainer, AsItIs),
    route("HEAD /containers/{}/archive", Deployers, OpenContainer, AsItIs),
    route("PUT /containers/{}/archive", Deployers, OpenContainer, AsItIs),
    route("POST /exec/{}/start", Deployers, Exec, AsItIs),
    route("POST /exec/{}/resize", Deployers, Exec, AsItIs),
    route("GET /exec/{}/json", Deployers, Exec, All),
    route("GET /images/json", ReadOnlySocket, Nothing, All),
    route("GET /images/{*}/json", Readers, Image, All),
    route("POST /images/load", Deployers, Nothing, AsItIs),
    route("POST /shoal/layers/missing", Deployers, Nothing, All),
    route("POST /shoal/binds/survey", Deployers, Nothing, AsItIs),
    route("POST /shoal/binds/image-preview", Deployers, Nothing, AsItIs),
    route("POST /shoal/binds/path-preview", Deployers, Nothing, AsItIs),
    route("POST /shoal/binds/seed-settle", Deployers, Nothing, AsItIs),
    route("POST /shoal/binds/seed-preview", Deployers, Nothing, AsItIs),
    route("POST /shoal/image-copies/{*}", Deployers, Image, All),
    route("GET /shoal/image-ports/{*}", Deployers, RunnableImage, AsItIs),
    route("GET /shoal/image-presence/{*}", Deployers, RunnableImage, AsItIs),
    route("GET /distribution/{*}/json", Deployers, Nothing, All),
    route("GET /volumes", ReadOnlySocket, Nothing, All),
    route("GET /volumes/{*}", ReadOnlySocket, Nothing, All),
    route("GET /shoal/identity", Readers, Nothing, All),
    route("POST /shoal/services/{}/preview", Deployers, Service, All),
    route("POST /shoal/services/check", Deployers, Nothing, All),
    route("POST /shoal/secrets/{}/preview", Deployers, Secret, All),
    route("POST /shoal/configs/{}/preview", Deployers, Config, All),
    route("GET /shoal/services/{}/explanation", Readers, Service, All),
    route("GET /shoal/policy/suggestion/{}", Viewers, Service, All),
    route("GET /shoal/usage/{}", Readers, Service, All),
    route("GET /shoal/ended-logs/{}", Viewers, ServiceName, All),
    route("GET /shoal/ended-logs/{}/{}", Viewers, ServiceName, AsItIs),
    route("GET /shoal/status", Readers, Nothing, Status),
    route("GET /shoal/flows", Readers, Nothing, Flows),
    route("GET /shoal/balancers", Readers, Nothing, Balancers),
    route("GET /shoal/requests", Readers, ServiceInQuery, Requests),
    route("GET /shoal/all/connections", Readers, Nothing, Connections),
    route("GET /shoal/all/host", Readers, Nothing, All),
    route("GET /shoal/all/overlay", Readers, Nothing, All),
    route("GET /shoal/load", Readers, Nothing, All),
    route("GET /shoal/copies", Readers, Nothing, Copies),
    route("GET /shoal/volume-copies", Readers, Nothing, Copies),
    route("GET /shoal/volume-moves", Readers, Nothing, Volumes),
    route("GET /shoal/http/routes", Readers, Nothing, Routes),
    route("GET /shoal/schedules", Readers, Nothing, Schedules),
    route("GET /shoal/metrics/targets", Readers, Nothing, AsItIs),
    route("GET /shoal/metrics/nodes/{}", Readers, Nothing, AsItIs),
    route("GET /shoal/metrics/tasks/{}", Readers, Task, AsItIs),
];

/// These change nothing, but give out keys, files or a shell.
const LOGGED_READS: [&str; 9] = [
    "GET /swarm",
    "GET /swarm/unlockkey",
    "GET /shoal/backup",
    "GET /shoal/volumes/{*}/archive",
    "GET /containers/{*}/archive",
    "GET /containers/{*}/export",
    "GET /containers/{*}/attach/ws",
    "GET /images/get",
    "GET /images/{*}/get",
];

/// These change nothing that matters, and come often.
const UNLOGGED_POSTS: [&str; 12] = [
    "POST /shoal/stacks/{}/runs/{}/renew",
    "POST /shoal/stacks/{}/renew",
    "POST /shoal/binds/survey",
    "POST /shoal/binds/image-preview",
    "POST /shoal/binds/path-preview",
    "POST /shoal/binds/seed-preview",
    "POST /shoal/layers/missing",
    "POST /containers/{}/wait",
    "POST /containers/{}/resize",
    "POST /exec/{}/resize",
    "POST /shoal/services/{}/preview",
    "POST /shoal/host-check",
];

/// These carry the calls of BuildKit's clients. Each build and each prune among them logs itself.
const BUILDKIT_POSTS: [&str; 4] = [
    "POST /grpc",
    "POST /session",
    "POST /moby.buildkit.v1.Control/{}",
    "POST /moby.buildkit.v1.frontend.LLBBridge/{}",
];

/// The first parameter of a path that matches a pattern, or an empty text if it has none.
pub(crate) fn parameter<'a>(pattern: &str, method: &Method, path: &'a str) -> Option<&'a str> {
    let pattern = pattern.strip_prefix(method.as_str())?.strip_prefix(' ')?;
    if let Some((start, end)) = pattern.split_once("{*}") {
        return path.strip_prefix(start)?.strip_suffix(end).filter(|it| !it.is_empty());
    }
    let (mut parts, mut first) = (path.split('/'), None);
    for expected in pattern.split('/') {
        match parts.next()? {
            part if expected.starts_with('{') && !part.is_empty() => first = first.or(Some(part)),
            part if part == expected => {}
            _ => return None,
        }
    }
    parts.next().is_none().then(|| first.unwrap_or_default())
}

/// The features' routes that are open to others than admins.
pub(super) fn of_features(features: &[FeatureRoute]) -> Vec<Route> {
    let open = features.iter().filter_map(|one| {
        let shown = match one.access {
            Access::Admins => return None,
            Access::StackViewers => return Some(route(one.pattern, Readers, Stack, AsItIs)),
            Access::StackDeployers => return Some(route(one.pattern, Deployers, Stack, AsItIs)),
            Access::Readers(Listing::Volumes) => Volumes,
            Access::Readers(Listing::Backups) => Backups,
        };
        Some(route(one.pattern, Readers, Nothing, shown))
    });
    open.collect()
}

pub(crate) fn find<'a>(features: &'a [Route], method: &Method, path: &str) -> Option<&'a Route> {
    ROUTES.iter().chain(features).find(|route| parameter(route.pattern, method, path).is_some())
}

/// Whether an API with these features' routes rejects a request from everyone but admins.
pub fn needs_admin(features: &[FeatureRoute], method: &Method, path: &str) -> bool {
    find(&of_features(features), method, path).is_none()
}

pub(super) fn is_public(method: &Method, path: &str) -> bool {
    find(&[], method, path).is_some_and(|route| route.audience == Anyone)
}

/// Whether the audit log has a request even if it is allowed.
pub(super) fn is_logged(method: &Method, path: &str) -> bool {
    // The endpoint for all nodes ignores a last slash, and takes an escaped one for a slash.
    let path = path.replace("%2F", "/").replace("%2f", "/");
    let is_listed = |all: &[&str]| {
        all.iter().any(|pattern| parameter(pattern, method, path.trim_end_matches('/')).is_some())
    };
    match *method {
        Method::GET | Method::HEAD => is_listed(&LOGGED_READS),
        _ => !is_listed(&UNLOGGED_POSTS) && !is_listed(&BUILDKIT_POSTS),
    }
}

#[cfg(test)]
mod tests;

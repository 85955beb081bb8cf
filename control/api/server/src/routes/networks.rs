//! Networks: the cluster's, this node's own, and those that a node knows without a manager.
mod node_local;
mod overlay;
mod prune;

use super::{
    containers, created, done, labels,
    methods::{get, post},
    no_content, ok,
};
use crate::{
    api_version::{ApiVersion, DOCKER_29},
    context::ApiContext,
    convert::{self, containers::ContainerView, node_networks},
    error::{Answer, ApiError},
    filters::Filters,
    limits::Limits,
    lookup,
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::StatusCode,
};
use serde_json::{Value, json};
use shoal_containers::ContainerState;
use shoal_decisions::network_user;
use shoal_labels::Place;
use shoal_model::{
    ControlCall, ErrorKind, Network, State as Cluster, borrowed_labels, docker, gojson::Parsed,
};
use std::{collections::BTreeMap, net::IpAddr};

const FILTERS: [&str; 7] = ["id", "name", "driver", "label", "scope", "type", "dangling"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/networks", get(list))
        // Docker has this spelling, too.
        .route("/networks/", get(list))
        .route("/networks/create", post(create))
        .route("/networks/prune", post(prune::prune))
        .route("/networks/{network}", get(inspect).delete(remove))
        .route("/networks/{network}/connect", post(connect))
        .route("/networks/{network}/disconnect", post(disconnect))
        .route("/shoal/networks/{network}/attachable", post(set_attachable))
}

/// Waits until this node, if it is a manager, sees all acknowledged changes of the cluster. Without a
/// leader it fails. So handlers first look at this node's own networks, which need no cluster.
async fn catch_up(ctx: &ApiContext) -> Result<(), ApiError> {
    if ctx.swarm.info().control_available {
        ctx.swarm.catch_up().await?;
    }
    Ok(())
}

/// Reads the cluster's state on a manager. The result is empty on a worker, which knows only its
/// containers' networks.
fn on_manager<R: Default>(
    ctx: &ApiContext,
    reader: impl FnOnce(&Cluster) -> R,
) -> Result<R, ApiError> {
    match ctx.read(reader) {
        Err(e) if e.kind == ErrorKind::Unavailable && !ctx.swarm.info().control_available => {
            Ok(R::default())
        }
        other => Ok(other?),
    }
}

/// Names and ids of Docker's own networks on this node.
pub(super) fn predefined_ids(ctx: &ApiContext) -> Vec<(&'static str, String)> {
    node_networks::predefined_ids(&ctx.daemon.id, &ctx.containers.networks())
}

/// Ids and names of the networks that clients have created on this node, and of its bridge.
fn local_names(ctx: &ApiContext) -> Vec<(String, String)> {
    let networks = ctx.containers.networks().into_iter().map(|network| (network.id, network.name));
    let configurations = ctx.containers.configurations().into_iter();
    networks.chain(configurations.map(|one| (one.id, one.request.name))).collect()
}

/// This node's running containers, which have addresses.
fn running(ctx: &ApiContext) -> Vec<ContainerView> {
    let mut containers = ctx.runtime.list();
    containers.retain(|c| c.state == ContainerState::Running);
    containers::without_images(ctx, containers)
}

/// The networks that this node knows itself: its own, and on a worker those of its containers. A
/// manager has them in the cluster's state. There, a removed network is missing at once, and not
/// when its last containers have stopped.
fn of_this_node(ctx: &ApiContext, running: &[ContainerView]) -> Vec<Value> {
    let mut networks = node_networks::of_node(&ctx.daemon.id, &ctx.containers.networks());
    networks.extend(ctx.containers.configurations().iter().map(node_networks::of_configuration));
    if !ctx.swarm.info().control_available {
        let defined = running.iter().flat_map(|it| ctx.containers.networks_of(it.endpoint_name()));
        networks.extend(node_networks::node_local(defined));
        let attached = node_networks::attached(running, &networks);
        networks.extend(attached);
    }
    networks.iter_mut().for_each(|network| node_networks::add_containers(network, running));
    networks
}

async fn list(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &FILTERS)?;
    let dangling = filters.flag("dangling")?;
    filters.one_of("type", &["custom", "builtin"])?;
    let mut networks: Vec<Value> = match catch_up(&ctx).await {
        Ok(()) => on_manager(&ctx, |state| {
            let unused = |n: &Network| network_user(state, n).is_none();
            let all = state.networks.values();
            let all = all.filter(|n| dangling.is_none_or(|wanted| wanted == unused(n)));
            all.map(convert::networks::summary).collect()
        })?,
        // As in Docker: single containers need only this node's networks.
        Err(error) => {
            tracing::debug!(%error, "a list of networks lacks the cluster's");
            Vec::new()
        }
    };
    for mut network in of_this_node(&ctx, &running(&ctx)) {
        let known = networks.iter().any(|known| known["Id"] == network["Id"]);
        if !known && dangling.is_none_or(|wanted| wanted != is_used(&network)) {
            network["Containers"] = Value::Null;
            networks.push(network);
        }
    }
    networks.retain(|network| matches(&filters, network));
    Ok(ok(networks.into()))
}

/// Whether a network of this node has containers. Docker's own networks always count as used.
fn is_used(network: &Value) -> bool {
    node_networks::is_predefined(network["Name"].as_str().unwrap_or_default())
        || network["Containers"].as_object().is_some_and(|containers| !containers.is_empty())
}

fn matches(filters: &Filters, network: &Value) -> bool {
    let text = |key: &str| network[key].as_str().unwrap_or_default();
    let kind = if node_networks::is_predefined(text("Name")) { "builtin" } else { "custom" };
    filters.pattern("id", text("Id"))
        && filters.pattern("name", text("Name"))
        && filters.exact("driver", text("Driver"))
        && filters.exact("scope", text("Scope"))
        && filters.exact("type", kind)
        && filters.labels("label", |name| network["Labels"].get(name)?.as_str())
}

async fn inspect(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(reference): Path<String>,
    params: Params,
) -> Answer {
    let mut network = find(&ctx, reference, &params).await?;
    if version >= DOCKER_29
        && let Some(held) = held_addresses(&ctx, &network)?
    {
        network["Status"] = convert::network_status::status(&network, &held);
    }
    Ok(ok(network))
}

/// The addresses that the cluster has assigned on a network. `None` if this node cannot know them.
fn held_addresses(ctx: &ApiContext, network: &Value) -> Result<Option<Vec<IpAddr>>, ApiError> {
    if network["Driver"] != "overlay" {
        return Ok(Some(Vec::new()));
    }
    on_manager(ctx, |state| {
        let held =
            state.addresses_held(network["Id"].as_str()?).into_iter().flat_map(BTreeMap::keys);
        let of_nodes = state.node_addresses().keys().filter(|_| network["Ingress"] == true);
        Some(held.chain(of_nodes).copied().map(IpAddr::V4).collect())
    })
}

async fn find(ctx: &ApiContext, reference: String, params: &Params) -> Result<Value, ApiError> {
    let (scope, verbose) = (params.get("scope"), params.flag("verbose"));
    let running = running(ctx);
    let mut own = of_this_node(ctx, &running);
    let named = |n: &&Value| n["Name"] == reference.as_str() || n["Id"] == reference.as_str();
    if scope == Some("swarm")
        && let Some(mut found) = own.iter().find(|n| is_builtin(n) && named(n)).cloned()
    {
        // Clients ask with this scope before they attach a service. Docker's own networks exist in
        // the swarm, too.
        found["Scope"] = "swarm".into();
        return Ok(found);
    }
    own.retain(|network| scope.is_none_or(|scope| network["Scope"] == scope));
    let local = || own.iter().filter(|n| n["Scope"] == "local");
    let by_id = local().find(|n| n["Id"] == reference.as_str());
    if let Some(found) = by_id.or_else(|| local().find(named)) {
        return Ok(found.clone());
    }
    let node = ctx.swarm.info().node_id;
    let in_cluster: Option<Result<Value, ApiError>> = match scope {
        None | Some("swarm") => {
            catch_up(ctx).await?;
            on_manager(ctx, |state| {
                let network = lookup::network(state, &reference);
                Some(network.map(|n| convert::networks::network(state, n, &node, verbose)))
            })?
        }
        Some(_) => None,
    };
    match in_cluster {
        Some(Err(e)) if e.status == StatusCode::NOT_FOUND => {}
        Some(network) => {
            let mut network = network?;
            // The state has the containers of tasks, except on node-local networks.
            let is_overlay = network["Driver"] == "overlay";
            let missing = |c: &ContainerView| !is_overlay || c.info.spec.request.is_some();
            let missing: Vec<ContainerView> = running.into_iter().filter(missing).collect();
            node_networks::add_containers(&mut network, &missing);
            return Ok(network);
        }
        None => {}
    }
    // A worker knows the services that it balances.
    if verbose && let Ok(balancer) = ctx.balancing.balancer() {
        for network in own.iter_mut().filter(|network| network["Driver"] == "overlay") {
            network["Services"] = node_networks::services(network, &balancer).into();
        }
    }
    let begins = |n: &&Value| n["Id"].as_str().is_some_and(|id| id.starts_with(&reference));
    match (own.iter().find(named), own.iter().filter(begins).collect::<Vec<_>>().as_slice()) {
        (Some(found), _) => Ok(found.clone()),
        (None, [found]) => Ok((*found).clone()),
        (None, []) => Err(not_found(&reference)),
        (None, many) => Err(ApiError::bad(format!(
            "network {reference} is ambiguous ({} matches found based on ID prefix)",
            many.len()
        ))),
    }
}

fn is_builtin(network: &Value) -> bool {
    network["Name"].as_str().is_some_and(node_networks::is_predefined)
}

fn not_found(reference: &str) -> ApiError {
    ApiError::not_found(format!("network {reference} not found"))
}

/// A key that older clients send. It asks for a check of the name, which is always made.
const CHECK_DUPLICATE: &str = "CheckDuplicate";

async fn create(State(ctx): State<ApiContext>, limits: Limits, body: Body) -> Answer {
    let Parsed::<docker::NetworkCreateRequest> { value: mut request, unknown } =
        params::given(body).await?;
    // This comes before the daemon's default options, and before a network of this node is made.
    limits.check(&ctx, &ControlCall::CreateNetwork { request: Box::new(request.clone()) })?;
    ctx.containers.complete_network(&mut request);
    let name = request.name.clone();
    if node_networks::is_predefined(&name) {
        let text = format!("operation is not permitted on predefined {name} network");
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    let mut warnings = params::warnings(&unknown, &[CHECK_DUPLICATE]);
    let of_labels =
        labels::checked(Place::Network, &borrowed_labels(request.labels.as_ref()), &[])?;
    warnings.extend(of_labels.iter().cloned());
    let taken = || ApiError::conflict(format!("network with name {name} already exists"));
    let id = if is_for_cluster(&ctx, &request, &mut warnings)? {
        if local_names(&ctx).iter().any(|(_, taken)| *taken == name) {
            return Err(taken());
        }
        ctx.swarm.call(ControlCall::CreateNetwork { request: Box::new(request) }).await?
    } else {
        // Fails on a node that is not a manager: it does not know the cluster's names.
        if ctx.read(|state| state.networks.values().any(|n| n.name() == name)).unwrap_or(false) {
            return Err(taken());
        }
        let (id, warning) = ctx.containers.create_network(request).await?;
        warnings.extend(Some(warning).filter(|warning| !warning.is_empty()));
        id
    };
    Ok(labels::warned(created(json!({ "Id": id, "Warning": warnings.join("; ") })), &of_labels))
}

/// Whether a new network belongs to the cluster. If so, checks the options of its driver.
pub(super) fn is_for_cluster(
    ctx: &ApiContext,
    request: &docker::NetworkCreateRequest,
    warnings: &mut Vec<String>,
) -> Result<bool, ApiError> {
    Ok(match request.driver.as_deref() {
        // The driver has no meaning then.
        _ if request.config_only == Some(true) => false,
        Some("overlay") => {
            warnings.extend(overlay::check(request)?);
            true
        }
        _ if request.scope.as_deref() == Some("swarm") => {
            node_local::check(ctx, request)?;
            true
        }
        _ => false,
    })
}

async fn set_attachable(
    State(ctx): State<ApiContext>,
    limits: Limits,
    Path(reference): Path<String>,
    body: Body,
) -> Answer {
    let attachable = params::json(body).await?;
    catch_up(&ctx).await?;
    let id =
        ctx.read(|state| lookup::network(state, &reference).map(|found| found.id.clone()))??;
    limits.call(&ctx, ControlCall::SetAttachable { id, attachable }).await?;
    Ok(done())
}

async fn remove(
    State(ctx): State<ApiContext>,
    limits: Limits,
    Path(reference): Path<String>,
) -> Answer {
    if let Some((name, _)) =
        predefined_ids(&ctx).iter().find(|(name, id)| *name == reference || *id == reference)
    {
        let text = format!("{name} is a pre-defined network and cannot be removed");
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    let local = local_names(&ctx);
    // The name of one network may be the id of another.
    let by_id = local.iter().find(|(id, _)| *id == reference);
    if let Some((id, _)) = by_id.or_else(|| local.iter().find(|(_, name)| *name == reference)) {
        ctx.containers.remove_network(id).await?;
        return Ok(no_content());
    }
    catch_up(&ctx).await?;
    let in_cluster: Option<Result<String, ApiError>> =
        on_manager(&ctx, |state| Some(lookup::network(state, &reference).map(|n| n.id.clone())))?;
    match in_cluster {
        Some(Err(e)) if e.status != StatusCode::NOT_FOUND => Err(e),
        Some(Ok(id)) => {
            limits.call(&ctx, ControlCall::RemoveNetwork { id }).await?;
            Ok(no_content())
        }
        _ => {
            let ids = local.iter().map(|(id, _)| id);
            let mut found = ids.filter(|id| !reference.is_empty() && id.starts_with(&reference));
            let (Some(id), None) = (found.next(), found.next()) else {
                return Err(not_found(&reference));
            };
            ctx.containers.remove_network(id).await?;
            Ok(no_content())
        }
    }
}

/// `host` and `none` have ids only in this API.
fn name_of_predefined(ctx: &ApiContext, reference: String) -> String {
    let found = predefined_ids(ctx).into_iter().find(|(_, id)| *id == reference);
    found.map_or(reference, |(name, _)| name.to_owned())
}

async fn connect(State(ctx): State<ApiContext>, Path(network): Path<String>, body: Body) -> Answer {
    let request: docker::NetworkConnectRequest = params::json(body).await?;
    let network = name_of_predefined(&ctx, network);
    ctx.containers.connect(&network, &request.container, request.endpoint_config).await?;
    Ok(done())
}

async fn disconnect(
    State(ctx): State<ApiContext>,
    Path(network): Path<String>,
    body: Body,
) -> Answer {
    let request: docker::NetworkDisconnectRequest = params::json(body).await?;
    let force = request.force.unwrap_or(false);
    let network = name_of_predefined(&ctx, network);
    ctx.containers.disconnect(&network, &request.container, force).await?;
    Ok(done())
}

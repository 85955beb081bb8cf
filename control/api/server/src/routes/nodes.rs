//! Nodes.
use super::{
    done, labels,
    methods::{get, post},
    ok, ok_blocking,
};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    convert::{self, swarm::Roots},
    error::{Answer, ApiError},
    filters::Filters,
    lookup,
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
};
use serde_json::{Value, json};
use shoal_labels::Place;
use shoal_model::{
    ControlCall, Node, NodeAbilities, Role, api::ChosenNode, borrowed_labels, docker,
};
use std::collections::BTreeMap;

const FILTERS: [&str; 6] = ["id", "name", "label", "node.label", "role", "membership"];

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/nodes", get(list))
        .route("/nodes/{node}", get(inspect).delete(remove))
        .route("/nodes/{node}/update", post(update))
        .route("/shoal/abilities", get(abilities))
        .route("/shoal/volumes", get(volumes))
        .route("/shoal/nodes/{hostname}/volumes", get(volumes_of_node))
        .route("/shoal/current-volumes", get(current_volumes))
        .route("/shoal/current-volumes/{volume}/use", post(use_volume))
        .route("/shoal/current-volumes/{volume}/start-empty", post(start_empty))
        .route("/shoal/load", get(load))
}

async fn list(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &FILTERS)?;
    filters.one_of("role", &["", "worker", "manager"])?;
    filters.one_of("membership", &["", "pending", "accepted"])?;
    let leader = ctx.swarm.info().leader;
    let (nodes, roots) = ctx.read(|state| {
        let matching = state.nodes.values().filter(|n| matches(&filters, n));
        (matching.cloned().collect::<Vec<Node>>(), Roots::of(state.cluster.as_ref()))
    })?;
    let json = move |n: &Node| convert::nodes::node(n, &roots, leader.as_deref());
    ok_blocking(move || nodes.iter().map(json).collect()).await
}

fn matches(filters: &Filters, node: &Node) -> bool {
    let role = match node.role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    };
    let engine = |name: &str| {
        node.description.as_ref().and_then(|d| d.engine_labels.get(name)).map(String::as_str)
    };
    let label = |name: &str| node.labels.get(name).map(String::as_str);
    filters.prefix("id", &node.id)
        && filters.prefix("name", node.hostname())
        && filters.word("role", role)
        // A join token is enough to become a member: no node waits for acceptance.
        && filters.word("membership", "accepted")
        && filters.cluster_labels("label", engine)
        && filters.cluster_labels("node.label", label)
}

async fn inspect(State(ctx): State<ApiContext>, Path(reference): Path<String>) -> Answer {
    let leader = ctx.swarm.info().leader;
    let node = ctx.read(|state| {
        let roots = Roots::of(state.cluster.as_ref());
        lookup::node(state, &reference).map(|n| convert::nodes::node(n, &roots, leader.as_deref()))
    })??;
    Ok(ok(node))
}

/// What each node can do for tasks. Not part of Docker's API.
async fn abilities(State(ctx): State<ApiContext>) -> Answer {
    let local = ctx.swarm.info().node_id;
    let all: Vec<NodeAbilities> = ctx.read(|state| {
        state.nodes.values().filter_map(|node| NodeAbilities::of(node, &local)).collect()
    })?;
    Ok(ok(json!(all)))
}

/// Names of the volumes whose content is on one node only, by the node's host name. Not part of
/// Docker's API.
async fn volumes(State(ctx): State<ApiContext>) -> Answer {
    let volumes: BTreeMap<String, Vec<String>> = ctx.read(|state| {
        let described = state.nodes.values().filter_map(|node| node.description.as_ref());
        described.map(|node| (node.hostname.clone(), node.volumes.clone())).collect()
    })?;
    Ok(ok(json!(volumes)))
}

/// All volumes of one node, with their options. Not part of Docker's API.
async fn volumes_of_node(
    cluster: Option<Extension<Cluster>>,
    Path(hostname): Path<String>,
) -> Answer {
    let cluster = cluster.ok_or_else(|| ApiError::unsupported("asking other nodes here is"))?;
    Ok(ok(cluster.get_at(&hostname, "/volumes").await?))
}

/// The current copies of the volumes that belong to tasks. Not part of Docker's API.
async fn current_volumes(State(ctx): State<ApiContext>) -> Answer {
    ctx.swarm.catch_up().await?;
    Ok(ok(json!(ctx.read(shoal_decisions::current_volumes)?)))
}

/// Makes the copy on the node `node` the current one.
async fn use_volume(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(name): Path<String>,
    params: Params,
) -> Answer {
    ctx.swarm.catch_up().await?;
    let reference = params.get("node").filter(|node| !node.is_empty());
    let reference = reference.ok_or_else(|| ApiError::bad("the parameter node is missing"))?;
    let node = id(&ctx, reference)?;
    let name = super::binds::record_if_path(&ctx, cluster.as_deref(), name, &node).await?;
    let node = Some(node);
    let node = ctx.swarm.call(ControlCall::ChooseVolume { name, node }).await?;
    Ok(ok(json!(ChosenNode { node })))
}

/// Gives up the current copy, so that the task that waits for it starts with an empty volume.
async fn start_empty(State(ctx): State<ApiContext>, Path(name): Path<String>) -> Answer {
    let node = ctx.swarm.call(ControlCall::ChooseVolume { name, node: None }).await?;
    Ok(ok(json!(ChosenNode { node })))
}

/// Tasks of each node and what they have reserved, by the node's id. Not part of Docker's API.
async fn load(State(ctx): State<ApiContext>) -> Answer {
    let loads: BTreeMap<String, Value> = ctx.read(|state| {
        let loads = state.loads().map(|(node, load)| {
            let (cpus, memory) = (number(load.nano_cpus), number(load.memory_bytes));
            let load = json!({ "Tasks": load.tasks, "NanoCPUs": cpus, "MemoryBytes": memory });
            (node.to_owned(), load)
        });
        loads.collect()
    })?;
    Ok(ok(json!(loads)))
}

/// A sum in the type that Docker has for resources.
fn number(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(i64::MAX)
}

async fn remove(
    State(ctx): State<ApiContext>,
    Path(reference): Path<String>,
    params: Params,
) -> Answer {
    let id = id(&ctx, &reference)?;
    ctx.swarm.call(ControlCall::RemoveNode { id, force: params.flag("force") }).await?;
    Ok(done())
}

async fn update(
    State(ctx): State<ApiContext>,
    Path(reference): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let version = params.version("node")?;
    let spec: docker::NodeSpec = params::json(body).await?;
    let id = id(&ctx, &reference)?;
    let before = ctx.read(|state| {
        shoal_labels::check(
            Place::Node,
            &borrowed_labels(state.nodes.get(&id).map(|node| &node.labels)),
        )
    })?;
    let mut warnings =
        labels::checked(Place::Node, &borrowed_labels(spec.labels.as_ref()), &before)?;
    if spec.availability == Some(docker::NodeSpecAvailabilityEnum::DRAIN) {
        warnings.extend(ctx.read(|state| shoal_decisions::drain_outage_warning(state, &id))?);
    }
    ctx.swarm.call(ControlCall::UpdateNode { id, version, spec }).await?;
    Ok(labels::warned(done(), &warnings))
}

/// The id of the node that a user names by its id, a prefix of the id, or its name.
pub fn id(ctx: &ApiContext, reference: &str) -> Result<String, ApiError> {
    ctx.read(|state| lookup::node(state, reference).map(|n| n.id.clone()))?
}

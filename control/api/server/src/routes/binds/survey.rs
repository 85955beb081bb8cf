//! Finds out where a stack's data is, from the cluster's state and from the nodes' disks.
use super::{NODE_TIMEOUT, node::REPORT, read};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    limits::Limits,
    routes::{images::blocking, ok},
};
use axum::{Extension, body::Body, extract};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use shoal_bind_mounts::{Claim, NodeId, NodeSurvey, ServiceSurvey, Survey, SurveyRequest};
use shoal_model::{
    Availability, Node, NodeState, Service, State, TaskState, VolumeClaim,
    binds::{FilesImage, bind_source, mounts_of, overlap},
    data::DataId,
};
use shoal_roles::Scope;
use std::collections::{BTreeMap, BTreeSet};

/// The number of different bind mount sources in one stack.
const MAX_PATHS: usize = 1_000;

pub(super) async fn survey(
    extract::State(ctx): extract::State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    limits: Limits,
    body: Body,
) -> Answer {
    let request: SurveyRequest = read(body).await?;
    if request.paths.len() > MAX_PATHS {
        return Err(ApiError::bad(format!(
            "a stack can mount at most {MAX_PATHS} different paths"
        )));
    }
    ctx.swarm.catch_up().await?;
    let mut survey = ctx.read(|state| of_state(state, &request, limits.scope(state).as_ref()))?;
    survey.manager = NodeId(ctx.swarm.info().node_id);
    let mut files = std::mem::take(&mut survey.files);
    survey.files = blocking(&ctx, move |images| {
        files.retain(|name| images.resolve(name).is_ok());
        Ok(files)
    })
    .await?;
    // A deployer learns nothing about the hosts' files.
    if let Some(cluster) = cluster.filter(|_| limits.0.is_none() && !request.paths.is_empty()) {
        let mut nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned()))?;
        nodes.retain(knows_binds);
        ask_nodes(&cluster, &nodes, &request, &mut survey).await;
    }
    Ok(ok(json!(survey)))
}

fn knows_binds(node: &Node) -> bool {
    node.description.as_ref().is_none_or(|said| said.knows_binds)
}

async fn ask_nodes(
    cluster: &Cluster,
    nodes: &[Node],
    request: &SurveyRequest,
    survey: &mut Survey,
) {
    let mounts = request.services.values().flat_map(mounts_of);
    let written = mounts.filter(|mount| mount.read_only != Some(true)).filter_map(bind_source);
    let claimed = survey
        .claims
        .iter()
        .map(|claim| &claim.name)
        .filter(|name| DataId::parse(name).host_path().is_some());
    // Only the copies of writable paths are compared, so only they need a digest.
    let mut paths = BTreeMap::from_iter(request.paths.iter().map(|path| (path.clone(), false)));
    paths
        .extend(written.map(shoal_common::clean_path).chain(claimed.cloned()).map(|it| (it, true)));
    let body = Bytes::from(json!(paths).to_string());
    let responses =
        nodes.iter().map(|node| cluster.post_at(node, REPORT, body.clone(), NODE_TIMEOUT));
    for (node, response) in nodes.iter().zip(join_all(responses).await) {
        let Some(found) = survey.nodes.get_mut(&NodeId(node.id.clone())) else { continue };
        match response {
            Ok(body) => found.paths = serde_json::from_slice(&body).unwrap_or_default(),
            Err(error) => {
                tracing::debug!(node = node.hostname(), ?error, "no report on host paths");
                found.is_silent = true;
            }
        }
    }
}

fn of_state(state: &State, request: &SurveyRequest, scope: Option<&Scope<'_>>) -> Survey {
    let mut survey = Survey::default();
    let prefix = format!("{}_", request.stack);
    let mounts = request.services.values().flat_map(mounts_of);
    let mounted = BTreeSet::from_iter(mounts.filter_map(|mount| mount.source.as_deref()));
    let concerns = |name: &str, service: &str| {
        if DataId::parse(name).host_path().is_some() {
            let is_near =
                service.starts_with(&prefix) || request.paths.iter().any(|it| overlap(it, name));
            // A deployer has to know where its stack's data is, or it would start an empty volume.
            is_near && scope.is_none_or(|scope| scope.has_service_named(service))
        } else {
            (name.starts_with(&prefix) || mounted.contains(name))
                && scope.is_none_or(|it| it.has(name, None))
        }
    };
    let claims_of = |claims: &[VolumeClaim], node: Option<&Node>| {
        let relevant = claims.iter().filter(|claim| concerns(&claim.volume, &claim.service));
        Vec::from_iter(relevant.map(|claim| Claim {
            name: claim.volume.clone(),
            node: node.map(|node| NodeId(node.id.clone())),
            hostname: node.map_or(&*claim.removed_node, Node::hostname).to_owned(),
            service: claim.service.clone(),
            is_in_use: state.service_named(&claim.service).is_some(),
        }))
    };
    for node in state.nodes.values() {
        let id = NodeId(node.id.clone());
        survey.claims.extend(claims_of(&node.volume_claims, Some(node)));
        for name in
            node.description.iter().flat_map(|said| &said.volumes).filter(|it| concerns(it, ""))
        {
            survey.copies.entry(name.clone()).or_default().insert(id.clone());
        }
        let found = NodeSurvey {
            hostname: node.hostname().to_owned(),
            is_available: node.status.state == NodeState::Ready
                && node.availability == Availability::Active,
            is_outdated: !knows_binds(node),
            is_silent: false,
            tasks: state.tasks_of_node(&node.id).filter(|task| task.is_wanted()).count(),
            paths: BTreeMap::new(),
        };
        survey.nodes.insert(id, found);
    }
    survey.claims.extend(state.cluster.iter().flat_map(|it| claims_of(&it.stranded_volumes, None)));
    for (name, template) in &request.services {
        let service =
            state.service_named(name).filter(|it| scope.is_none_or(|scope| scope.has_service(it)));
        let suitable = shoal_decisions::suitable_nodes(state, template).into_iter();
        let found = ServiceSurvey {
            suitable: suitable.map(|node| NodeId(node.id.clone())).collect(),
            running: service.map(|service| running(state, service)).unwrap_or_default(),
        };
        survey.services.insert(name.clone(), found);
        survey
            .files
            .extend(service.into_iter().flat_map(FilesImage::of_service).map(|it| it.to_string()));
    }
    survey
}

/// Where the service's tasks run, or else where the last one ran.
fn running(state: &State, service: &Service) -> BTreeSet<NodeId> {
    let started =
        || state.tasks_of_service(&service.id).filter(|task| task.status.container.is_some());
    let mut tasks = Vec::from_iter(
        started().filter(|it| it.is_wanted() && it.status.state <= TaskState::Running),
    );
    if tasks.is_empty() {
        tasks.extend(started().max_by_key(|task| (task.times.running, task.meta.created)));
    }
    let nodes = tasks.into_iter().filter_map(|task| state.nodes.get(task.node_id.as_ref()?));
    nodes.map(|node| NodeId(node.id.clone())).collect()
}

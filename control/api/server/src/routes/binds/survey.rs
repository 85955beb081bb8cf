//! Finds out where a stack's data is, from the cluster's state and from the nodes' disks.
use super::{
    NODE_TIMEOUT, engines,
    node::{REPORT, VOLUME},
    read,
};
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
use shoal_decisions::{dangers, usage};
use shoal_files::{PathKind, PathReport};
use shoal_model::{
    Availability, Node, NodeState, RecordError, Service, State, TaskState, VolumeClaim,
    binds::{FilesImage, bind_source, mounts_of},
    data::{DataId, project_files},
};
use shoal_roles::Scope;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The number of different bind mount sources in one stack.
const MAX_PATHS: usize = 1_000;
/// Volumes are on a local disk, so a node that takes longer has probably just failed.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn survey(
    extract::State(ctx): extract::State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    limits: Limits,
    body: Body,
) -> Answer {
    let mut request: SurveyRequest = read(body).await?;
    if request.paths.len() > MAX_PATHS {
        return Err(ApiError::bad(format!(
            "a stack can mount at most {MAX_PATHS} different paths"
        )));
    }
    ctx.swarm.catch_up().await?;
    let mut survey = ctx
        .read(|state| of_state(state, &mut request, limits.scope(state).as_ref()))?
        .map_err(|error| ApiError::internal(format!("cannot read the stack's history: {error}")))?;
    survey.manager = NodeId(ctx.swarm.info().node_id);
    let mut files = std::mem::take(&mut survey.files);
    survey.files = blocking(&ctx, move |images| {
        files.retain(|name| images.resolve(name).is_ok());
        Ok(files)
    })
    .await?;
    let Some(cluster) = cluster else { return Ok(ok(json!(survey))) };
    let nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned()))?;
    if request.wants_engines {
        let mut reports = engines::collect(&cluster, &nodes, &request.images).await;
        ctx.read(|state| {
            let Some(scope) = limits.scope(state) else { return };
            for report in reports.values_mut() {
                engines::restrict(report, |name| scope.has_data(name));
            }
        })?;
        for (id, node) in &mut survey.nodes {
            node.engines = reports.remove(id);
        }
    }
    // A deployer learns nothing about the hosts' files.
    let mut names = if limits.0.is_none() { paths_of(&request, &survey) } else { BTreeMap::new() };
    let timeout = if names.is_empty() { VOLUME_TIMEOUT } else { NODE_TIMEOUT };
    if request.wants_engines {
        names.extend(volumes_of(&request, &survey));
    }
    if !names.is_empty() {
        ask_nodes(&cluster, &nodes, &names, timeout, &mut survey).await;
    }
    Ok(ok(json!(survey)))
}

/// The paths that nodes describe, each with whether its content may have to be compared.
fn paths_of(request: &SurveyRequest, survey: &Survey) -> BTreeMap<String, bool> {
    let mounts = request.services.values().flat_map(mounts_of);
    let written = mounts.filter(|mount| mount.read_only != Some(true)).filter_map(bind_source);
    let claimed = survey.claims.iter().map(|claim| claim.name.as_str());
    let reports = survey.nodes.values().flat_map(|node| &node.engines);
    let containers = reports.flat_map(|report| {
        report.containers_of(&request.project).chain(report.containers_of(&request.stack))
    });
    let of_compose = containers
        .flat_map(|container| &container.mounts)
        .filter(|mount| mount.is_writable && mount.volume.is_none());
    let compared =
        written.chain(claimed).chain(of_compose.map(|mount| mount.path.as_str()).take(MAX_PATHS));
    let compared = compared.filter(|name| DataId::parse(name).host_path().is_some());
    let mut paths = BTreeMap::from_iter(request.paths.iter().map(|path| (path.clone(), false)));
    paths.extend(compared.map(|path| (shoal_common::clean_path(path), true)));
    paths
}

/// The same for volumes. Only one that the files no longer mount may have been copied.
fn volumes_of(request: &SurveyRequest, survey: &Survey) -> BTreeMap<String, bool> {
    let mut mounted = BTreeSet::new();
    for source in
        request.services.values().flat_map(mounts_of).filter_map(|mount| mount.source.as_deref())
    {
        mounted.extend(source.rsplit('/').next());
    }
    let names = request.volumes.iter().chain(survey.copies.keys());
    let volumes = names.filter(|name| DataId::parse(name).host_path().is_none());
    let entries = volumes.map(|name| {
        let source = project_files::path(&request.stack, name).unwrap_or_else(|| name.clone());
        let is_mounted = source.rsplit('/').next().is_some_and(|last| mounted.contains(last));
        (format!("{VOLUME}{name}"), !is_mounted && request.volumes.contains(name))
    });
    entries.collect()
}

async fn ask_nodes(
    cluster: &Cluster,
    nodes: &[Node],
    names: &BTreeMap<String, bool>,
    timeout: Duration,
    survey: &mut Survey,
) {
    let body = Bytes::from(json!(names).to_string());
    let responses = nodes.iter().map(|node| cluster.post_at(node, REPORT, body.clone(), timeout));
    for (node, response) in nodes.iter().zip(join_all(responses).await) {
        let id = NodeId(node.id.clone());
        let Some(found) = survey.nodes.get_mut(&id) else { continue };
        let parsed = response.and_then(|body| {
            serde_json::from_slice(&body).map_err(|error| ApiError::internal(error.to_string()))
        });
        let reports: BTreeMap<String, PathReport> = match parsed {
            Ok(reports) => reports,
            Err(error) => {
                tracing::debug!(node = node.hostname(), ?error, "no report on host paths");
                found.is_silent = true;
                continue;
            }
        };
        for (name, report) in reports {
            let Some(volume) = name.strip_prefix(VOLUME) else {
                found.paths.insert(name, report);
                continue;
            };
            // The cluster's state learns of a new or removed volume a moment later.
            if !matches!(report.kind, PathKind::Missing | PathKind::Special) {
                survey.copies.entry(volume.to_owned()).or_default().insert(id.clone());
            }
            found.volumes.insert(volume.to_owned(), report);
        }
    }
}

fn of_state(
    state: &State,
    request: &mut SurveyRequest,
    scope: Option<&Scope<'_>>,
) -> Result<Survey, RecordError> {
    let mounts = request.services.values().flat_map(mounts_of);
    let mounted = mounts.filter_map(DataId::of_mount).filter(|data| data.host_path().is_none());
    request.volumes.extend(mounted.map(String::from));
    if let Some(scope) = scope {
        request.paths.retain(|path| scope.has_data(path));
        request.volumes.retain(|volume| scope.has_data(volume));
    }
    let sees = |service: &str| scope.is_none_or(|scope| scope.has_service_named(service));
    let mut survey = Survey::of_history(state, request, &sees)?;
    let forecast = dangers::forecast(state, &request.visible_specs(&sees))?;
    let others = usage::of_other_stacks(state, &request.stack)?;
    survey.is_enforced = true;
    survey.with_one_copy = forecast.with_one_copy;
    survey.add_dangers(request, forecast.dangers, others, &sees);
    let prefix = format!("{}_", request.stack);
    let wanted = request.data();
    let concerns = |name: &str, service: &str| {
        if DataId::parse(name).host_path().is_some() {
            let is_near = service.starts_with(&prefix) || wanted.meets(name);
            // A deployer has to know where its stack's data is, or it would start an empty volume.
            is_near && scope.is_none_or(|scope| scope.has_service_named(service))
        } else {
            wanted.meets(name)
                || name.starts_with(&prefix) && scope.is_none_or(|it| it.has(name, None))
        }
    };
    let claims_of = |claims: &[VolumeClaim], node: Option<&Node>| {
        let relevant = claims.iter().filter(|claim| concerns(&claim.volume, &claim.service));
        Vec::from_iter(relevant.map(|claim| Claim {
            name: claim.volume.clone(),
            node: node.map(|node| NodeId(node.id.clone())),
            hostname: node.map_or(&*claim.removed_node, Node::hostname).to_owned(),
            service: if sees(&claim.service) { claim.service.clone() } else { String::new() },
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
            tasks: state.tasks_of_node(&node.id).filter(|task| task.is_wanted()).count(),
            site: node.site.as_ref().map(|site| site.id).filter(|_| state.sites().are_several()),
            ..NodeSurvey::default()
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
    Ok(survey)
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

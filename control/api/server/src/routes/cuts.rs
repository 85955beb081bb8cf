//! Asks the nodes for their connections, to tell which ones a deployment would cut.
use super::{methods::get, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    limits::Limits,
    params::Params,
};
use axum::{Router, extract};
use serde_json::json;
use shoal_common::spawn_blocking;
use shoal_model::{Service, State};
use shoal_network::{Evidence, NodeRecords, Prediction};
use shoal_policy::Cuts;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

const RECORDS: &str = "/shoal/connections/recent";
/// Watched services whose records are read. Each costs a node a pass over its connection table.
const MAX_WATCHED: usize = 64;
/// A deployment does not wait longer for the leader's figures.
const LEADER_WAIT: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route(RECORDS, get(records))
}

async fn records(extract::State(ctx): extract::State<ApiContext>, params: Params) -> Answer {
    let read = move || {
        let watched = params.get("watched").into_iter().flat_map(|ids| ids.split_terminator(','));
        ctx.balancing.connection_records(&Vec::from_iter(watched.take(MAX_WATCHED)))
    };
    Ok(ok(json!(spawn_blocking(read).await??)))
}

/// `None` if no change between the states can cut a connection. Blocks.
pub(super) fn prepare(
    ctx: &ApiContext,
    limits: &Limits,
    before: &State,
    after: &State,
) -> Option<Prediction> {
    let routes = |state: &State| ctx.swarm.rehearse_routes(state);
    match limits.scope(before) {
        Some(scope) => {
            let may_see = |service: &Service| scope.has_service(service);
            Prediction::new(before, after, &routes, Some(&may_see))
        }
        None => Prediction::new(before, after, &routes, None),
    }
}

/// Whatever cannot be learned becomes a line of the result, and does not fail the deployment.
pub(super) async fn predict(
    ctx: &ApiContext,
    cluster: Option<&Cluster>,
    prediction: Option<Prediction>,
) -> Result<Cuts, ApiError> {
    let Some((prediction, cluster)) = prediction.zip(cluster) else { return Ok(Cuts::default()) };
    let mut evidence = Evidence::default();
    let mut watched = prediction.watched();
    if watched.len() > MAX_WATCHED {
        watched = &watched[..MAX_WATCHED];
        evidence.gaps.push(format!("only {MAX_WATCHED} watched services' records were read"));
    }
    let path = format!("{RECORDS}?watched={}", watched.join(","));
    let requests = timeout(LEADER_WAIT, ctx.diagnosis.requests(None, false));
    let (nodes, requests) = tokio::join!(ask_nodes(ctx, cluster, &path, &mut evidence), requests);
    nodes?;
    match requests {
        Ok(Ok(requests)) => evidence.requests = Some(requests),
        _ => evidence.gaps.push("the leader did not report the proxied requests".to_owned()),
    }
    Ok(spawn_blocking(move || prediction.cuts(&evidence)).await?)
}

async fn ask_nodes(
    ctx: &ApiContext,
    cluster: &Cluster,
    path: &str,
    evidence: &mut Evidence,
) -> Result<(), ApiError> {
    let mut missing: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned()))?;
    let responses = nodes.iter().map(|node| cluster.one_in_time(node, path));
    for (node, response) in nodes.iter().zip(futures_util::future::join_all(responses).await) {
        let problem = match response.map(serde_json::from_value::<NodeRecords>) {
            Ok(Ok(records)) => {
                let problem = records.is_incomplete.then(|| "it has too many to report".to_owned());
                evidence.nodes.insert(node.id.clone(), records);
                problem
            }
            Ok(Err(_)) => Some("its response cannot be read".to_owned()),
            Err(reason) => Some(reason),
        };
        if let Some(problem) = problem {
            missing.entry(problem).or_default().push(node.hostname().to_owned());
        }
    }
    for (problem, nodes) in missing {
        let nodes = nodes.join(", ");
        evidence.gaps.push(format!("connections on {nodes} were not checked: {problem}"));
    }
    Ok(())
}

//! The API routes. A manager reads the nodes from its own copy of the state, so it needs no quorum.
use crate::{
    archive::{Archive, Bundle},
    host::Host,
    redactor::Redactor,
    report::{Missing, Report},
    secrets,
};
use axum::{
    Extension, Json,
    http::{HeaderValue, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_api::{
    ApiContext,
    feature::{Access::Admins, Answer, ApiError, Cluster, Ctx, FeatureRoute},
};
use shoal_common::spawn_blocking;
use shoal_model::{Node, NodeState};
use std::{io, time::Duration};
use tokio::time::{Instant, timeout};

/// A larger response counts as none. All files of a report fit, with JSON's escapes.
const MAX_REPORT_BYTES: usize = 16 << 20;
const NODES_AT_ONCE: usize = 8;
/// A stuck part of the daemon must not keep the logs out of the report.
const QUERY_TIME_LIMIT: Duration = Duration::from_secs(30);
const NODE_TIME_LIMIT: Duration = Duration::from_secs(60);
/// After this time, further nodes are only named.
const BUNDLE_TIME_LIMIT: Duration = Duration::from_secs(600);
/// Clients limit the number of headers. The archive has all warnings.
const MAX_WARNING_HEADERS: usize = 20;

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/support-bundle", Admins, bundle),
        FeatureRoute::new("GET /shoal/support-bundle/node", Admins, node_report),
    ]
}

async fn bundle(ctx: Ctx, cluster: Option<Extension<Cluster>>) -> Answer {
    let bundle = collect(&ctx, cluster.map(|extension| extension.0)).await;
    Ok(response(bundle.map_err(failure)?))
}

/// The node redacts its report first, because only it knows its standalone containers.
async fn node_report(ctx: Ctx) -> Answer {
    let report = own_report(&ctx).await.map_err(failure)?;
    let ctx = ctx.0;
    Ok(spawn_blocking(move || Json(report.cleaned(&redactor(&ctx))).into_response()).await?)
}

async fn collect(ctx: &ApiContext, cluster: Option<Cluster>) -> io::Result<Bundle> {
    let report = own_report(ctx).await?;
    let own = ctx.clone();
    let started = spawn_blocking(move || {
        let mut archive = Archive::new(redactor(&own));
        archive.add_node(&own.daemon.hostname, Ok(report))?;
        Ok::<_, io::Error>(archive)
    });
    let mut archive = started.await??;
    let nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned()));
    let Some((cluster, mut nodes)) = cluster.zip(nodes.ok()) else {
        archive.warn("this host is not an active manager, so the bundle has only this host");
        return archive.finish();
    };
    let list = Value::from_iter(nodes.iter().map(summary));
    archive.add_json("nodes.json", &format!("{list:#}"))?;
    let own_id = ctx.swarm.info().node_id;
    nodes.retain(|node| node.id != own_id);
    // A node that counts as down may still respond, but must not use up the time of the others.
    nodes.sort_by_key(|node| node.status.state != NodeState::Ready);
    add_nodes(archive, &cluster, &nodes).await?.finish()
}

async fn add_nodes(mut archive: Archive, cluster: &Cluster, nodes: &[Node]) -> io::Result<Archive> {
    let started = Instant::now();
    for batch in nodes.chunks(NODES_AT_ONCE) {
        if archive.is_full() || started.elapsed() > BUNDLE_TIME_LIMIT {
            for node in batch {
                archive.add_node(node.hostname(), Err(Missing::Limit))?;
            }
            continue;
        }
        let reports = join_all(batch.iter().map(|node| fetch(cluster, node))).await;
        let batch = batch.to_vec();
        let added = spawn_blocking(move || {
            for (node, report) in batch.iter().zip(reports) {
                archive.add_node(node.hostname(), report)?;
            }
            Ok::<_, io::Error>(archive)
        });
        archive = added.await??;
    }
    Ok(archive)
}

async fn fetch(cluster: &Cluster, node: &Node) -> Result<Report, Missing> {
    let path = "/shoal/support-bundle/node";
    let response = cluster.get_limited(node, path, MAX_REPORT_BYTES, NODE_TIME_LIMIT).await;
    let response = response.map_err(Missing::Unreachable)?;
    Report::from_response(response.status(), response.body())
}

/// The result is not redacted yet.
async fn own_report(ctx: &ApiContext) -> io::Result<Report> {
    let host = host(ctx);
    let (report, findings, overlay) = tokio::join!(
        host.report(),
        timeout(QUERY_TIME_LIMIT, ctx.diagnosis.status(false)),
        timeout(QUERY_TIME_LIMIT, ctx.tunnel.overlay(false)),
    );
    let mut report = report?;
    report.add("findings.json", findings.map(|status| format!("{:#}", json!(status))));
    let overlay = overlay.map(|result| match result {
        Ok(overlay) => json!(overlay),
        Err(error) => json!({ "Error": error.to_string() }),
    });
    report.add("overlay.json", overlay.map(|overlay| format!("{overlay:#}")));
    let swarm = ctx.swarm.info();
    let daemon = json!({
        "Version": ctx.daemon.version,
        "Warnings": ctx.daemon.warnings,
        "NodeID": swarm.node_id,
        "Address": swarm.node_addr,
        "Membership": swarm.local_state.as_str(),
        "Error": swarm.error,
        "Managers": swarm.remote_managers,
        "Leader": swarm.leader,
    });
    report.files.insert("node.json".to_owned(), format!("{daemon:#}"));
    Ok(report)
}

fn summary(node: &Node) -> Value {
    json!({
        "ID": node.id,
        "Hostname": node.hostname(),
        "Role": node.role,
        "Availability": node.availability,
        "State": node.status.state,
        "Address": node.status.addr,
        "Version": node.description.as_ref().map(|description| &description.engine_version),
    })
}

fn host(ctx: &ApiContext) -> Host {
    Host {
        version: ctx.daemon.version.clone(),
        data_root: ctx.daemon.data_root.clone(),
        exec_root: ctx.daemon.exec_root.clone(),
    }
}

/// Blocks. Only a manager knows the values in the cluster's state.
fn redactor(ctx: &ApiContext) -> Redactor {
    let mut redactor = Redactor::default();
    for value in ctx.read(secrets::of_cluster).unwrap_or_default() {
        redactor.add(value.bytes());
    }
    secrets::add_containers(&mut redactor, &host(ctx));
    redactor
}

fn response(Bundle { bytes, mut warnings }: Bundle) -> Response {
    if warnings.len() > MAX_WARNING_HEADERS {
        warnings.truncate(MAX_WARNING_HEADERS);
        warnings.push("more nodes are missing: see warnings.txt in the bundle".to_owned());
    }
    let mut response = ([(CONTENT_TYPE, "application/gzip")], bytes).into_response();
    for warning in warnings {
        if let Ok(value) = HeaderValue::from_bytes(format!("WARNING: {warning}").as_bytes()) {
            response.headers_mut().append("shoal-warning", value);
        }
    }
    response
}

fn failure(error: io::Error) -> ApiError {
    ApiError::internal(format!("cannot create the support bundle: {error}"))
}

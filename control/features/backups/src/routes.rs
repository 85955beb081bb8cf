//! The API routes for scheduled backups.
use crate::node;
use axum::{Extension, body::Body, extract::Path};
use serde_json::json;
use shoal_api::feature::{
    Access::{Admins, Readers},
    Answer, ApiError, Cluster, Ctx, FeatureRoute, Listing, Params, call_leader, node_id, ok,
    read_json,
};
use shoal_model::{
    ControlCall::Backup,
    Node, NodeState,
    backups::{BackupCall, Job},
};

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/backups", Readers(Listing::Backups), list),
        FeatureRoute::new("POST /shoal/backups/enable", Admins, enable),
        FeatureRoute::new("POST /shoal/backups/disable", Admins, disable),
        FeatureRoute::new("GET /shoal/backups/snapshots", Admins, snapshots),
        FeatureRoute::new("POST /shoal/backups/jobs", Admins, begin_job),
        FeatureRoute::new("GET /shoal/backups/jobs/{id}", Admins, job_status),
        FeatureRoute::new("GET /shoal/backups/program", Admins, program),
        FeatureRoute::new("POST /shoal/volumes/{name}/set", Admins, node::open),
        FeatureRoute::new("DELETE /shoal/volumes/{name}/set", Admins, node::close),
        FeatureRoute::new("GET /shoal/volumes/{name}/set/archive", Admins, node::download),
        FeatureRoute::new("PUT /shoal/volumes/{name}/set/archive", Admins, node::upload),
        FeatureRoute::new("POST /shoal/volumes/{name}/set/install", Admins, node::install),
    ]
}

async fn list(ctx: Ctx) -> Answer {
    call_leader(&ctx, Backup(BackupCall::List)).await
}

/// Any manager may be the next leader, so each needs restic.
async fn enable(ctx: Ctx, cluster: Option<Extension<Cluster>>, body: Body) -> Answer {
    let change = read_json(body).await?;
    if let Some(cluster) = cluster {
        let is_ready = |node: &&Node| node.status.state == NodeState::Ready;
        let managers =
            ctx.read(|state| Vec::from_iter(state.managers().filter(is_ready).cloned()))?;
        let answers = cluster.get_each(&managers, "/shoal/backups/program").await;
        for (node, answer) in managers.iter().zip(answers) {
            answer.map_err(|error| ApiError::bad(format!("{}: {error}", node.hostname())))?;
        }
    }
    call_leader(&ctx, Backup(BackupCall::Enable(change))).await
}

async fn disable(ctx: Ctx) -> Answer {
    call_leader(&ctx, Backup(BackupCall::Disable)).await
}

async fn snapshots(ctx: Ctx, params: Params) -> Answer {
    let name = params.get("name").unwrap_or_default().to_owned();
    call_leader(&ctx, Backup(BackupCall::Snapshots(name))).await
}

async fn begin_job(ctx: Ctx, body: Body) -> Answer {
    let mut job: Job = read_json(body).await?;
    if let Job::Restore(request) = &mut job {
        ctx.swarm.catch_up().await?;
        request.node = request.node.as_deref().map(|node| node_id(&ctx, node)).transpose()?;
    }
    call_leader(&ctx, Backup(BackupCall::Begin(job))).await
}

async fn job_status(ctx: Ctx, Path(id): Path<String>) -> Answer {
    call_leader(&ctx, Backup(BackupCall::Job(id))).await
}

async fn program() -> Answer {
    let checked = shoal_restic::check_program().await;
    checked
        .map(|()| ok(json!({})))
        .map_err(|error| ApiError::bad(format!("{error}; {}", error.remedy())))
}

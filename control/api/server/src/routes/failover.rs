//! Standby copies, scheduled backups, alerts and floating addresses. The leader answers for all of
//! them. Not part of Docker's API.
use super::{
    methods::{delete, get, post},
    nodes, ok,
};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::header,
    response::IntoResponse,
};
use serde::de::DeserializeOwned;
use serde_json::json;
use shoal_model::{
    ControlCall::{self, Address, Alert, Backup, Standby},
    Node, NodeState,
    alerts::AlertCall,
    backups::{BackupCall, Job},
    floating::{AddressCall, Floating},
    standby::StandbyCall,
};
use std::{net::IpAddr, time::Duration};

const PROGRAM: &str = "/shoal/backups/program";

type Ctx = State<ApiContext>;

pub(super) fn routes() -> Router<ApiContext> {
    let fixed = |made: ControlCall| move |ctx: Ctx| call(ctx, made.clone());
    let named = |make: fn(String) -> ControlCall| {
        move |ctx: Ctx, Path(name): Path<String>| call(ctx, make(name))
    };
    Router::new()
        .route("/shoal/standbys", get(fixed(Standby(StandbyCall::List))))
        .route(
            "/shoal/standbys/{volume}/takeover",
            post(named(|it| Standby(StandbyCall::TakeOver(it)))),
        )
        .route("/shoal/backups", get(fixed(Backup(BackupCall::List))))
        .route("/shoal/backups/enable", post(enable))
        .route("/shoal/backups/disable", post(fixed(Backup(BackupCall::Disable))))
        .route("/shoal/backups/snapshots", get(snapshots))
        .route("/shoal/backups/jobs", post(begin))
        .route("/shoal/backups/jobs/{id}", get(named(|id| Backup(BackupCall::Job(id)))))
        .route(PROGRAM, get(program))
        .route("/shoal/alerts", get(fixed(Alert(AlertCall::List))))
        .route("/shoal/alerts/receivers/{name}", post(add_receiver))
        .route("/shoal/alerts/receivers/{name}", delete(named(|it| Alert(AlertCall::Remove(it)))))
        .route("/shoal/alerts/receivers/{name}/test", post(named(|it| Alert(AlertCall::Test(it)))))
        .route("/shoal/alerts/mutes/{what}", post(mute))
        .route("/shoal/addresses", get(fixed(Address(AddressCall::List))))
        .route("/shoal/addresses/{address}", post(create_address))
        .route("/shoal/addresses/{address}", delete(remove_address))
}

async fn call(State(ctx): Ctx, call: ControlCall) -> Answer {
    let leader = ctx.swarm.info().leader.unwrap_or_default();
    let is_earlier =
        |node: &Node| node.description.as_ref().is_some_and(|said| !said.knows_failover);
    // Such a leader has none of these objects, and would not understand the call.
    let json = match (ctx.read(|state| state.nodes.get(&leader).is_some_and(is_earlier))?, call) {
        (false, call) => ctx.swarm.call(call).await?,
        (_, Standby(StandbyCall::List) | Address(AddressCall::List)) => "[]".to_owned(),
        (_, Backup(BackupCall::List) | Alert(AlertCall::List)) => "{}".to_owned(),
        _ => {
            return Err(ApiError::bad(
                "the leader has an earlier version: upgrade all managers first",
            ));
        }
    };
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

/// The parser's own message might quote a secret.
async fn read<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    serde_json::from_slice(&params::bytes(body).await?).map_err(|error| {
        ApiError::bad(format!("the body is not the expected JSON, at column {}", error.column()))
    })
}

/// Any manager may be the next leader, so each needs restic.
async fn enable(ctx: Ctx, cluster: Option<Extension<Cluster>>, body: Body) -> Answer {
    let change = read(body).await?;
    ctx.read(|state| shoal_decisions::check_managers(state, "a scheduled backup"))?
        .map_err(ApiError::bad)?;
    if let Some(cluster) = cluster {
        let is_ready = |node: &&Node| node.status.state == NodeState::Ready;
        let managers =
            ctx.read(|state| Vec::from_iter(state.managers().filter(is_ready).cloned()))?;
        for (node, answer) in managers.iter().zip(cluster.get_each(&managers, PROGRAM).await) {
            answer.map_err(|error| {
                ApiError::bad(format!("{}: {}", node.hostname(), error.message))
            })?;
        }
    }
    call(ctx, Backup(BackupCall::Enable(change))).await
}

async fn program() -> Answer {
    let checked = shoal_restic::check_program().await;
    checked
        .map(|()| ok(json!({})))
        .map_err(|error| ApiError::bad(format!("{error}; {}", error.remedy())))
}

async fn snapshots(ctx: Ctx, params: Params) -> Answer {
    call(ctx, Backup(BackupCall::Snapshots(params.get("name").unwrap_or_default().to_owned())))
        .await
}

async fn begin(ctx: Ctx, body: Body) -> Answer {
    let mut job = read(body).await?;
    if let Job::Restore(request) = &mut job {
        ctx.swarm.catch_up().await?;
        request.node = request.node.as_deref().map(|node| nodes::id(&ctx, node)).transpose()?;
    }
    call(ctx, Backup(BackupCall::Begin(job))).await
}

async fn add_receiver(ctx: Ctx, Path(name): Path<String>, body: Body) -> Answer {
    call(ctx, Alert(AlertCall::Add(name, read(body).await?))).await
}

async fn mute(ctx: Ctx, Path(what): Path<String>, params: Params) -> Answer {
    let seconds = params
        .number("seconds")?
        .ok_or_else(|| ApiError::bad("the parameter seconds is missing"))?;
    call(ctx, Alert(AlertCall::Mute(what, Duration::from_secs(seconds)))).await
}

fn address(text: &str) -> Result<IpAddr, ApiError> {
    let parsed = text.parse().map(|address: IpAddr| address.to_canonical());
    parsed.map_err(|_| ApiError::bad(format!("{text:?} is not an IP address")))
}

async fn create_address(ctx: Ctx, Path(text): Path<String>, params: Params) -> Answer {
    let node_label = params.get("node-label").filter(|label| !label.is_empty()).map(str::to_owned);
    let (address, cloud) = (address(&text)?, params.flag("cloud"));
    call(
        ctx,
        Address(AddressCall::Create(Floating {
            address,
            node_label,
            cloud,
            holder: None,
            macs: Vec::new(),
        })),
    )
    .await
}

async fn remove_address(ctx: Ctx, Path(text): Path<String>) -> Answer {
    call(ctx, Address(AddressCall::Remove(address(&text)?))).await
}

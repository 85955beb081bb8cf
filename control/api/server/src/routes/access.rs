//! Tokens, who the client is, and the audit log. Not part of Docker's API.
use super::{
    created,
    methods::{delete, get},
    no_content, ok,
};
use crate::{
    audit::AuditFilter,
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    events::now,
    params::{self, Params},
    stream::time_param,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
};
use serde::Deserialize;
use serde_json::json;
use shoal_model::{
    ControlCall,
    access::{AuditEntry, Permit, TOKENS, TokenCall, TokenRole},
    api::{AuditLog, MissingNode, NewToken},
};
use std::{sync::Arc, time::Duration};
use zeroize::Zeroizing;

/// How long a token works unless its request says otherwise, and at most.
const USUAL_LIFE: Duration = Duration::from_secs(90 * 86_400);
const MAX_LIFE: Duration = Duration::from_secs(3_650 * 86_400);
/// Entries of the audit log in one response: unless the request says otherwise, and at most.
const USUAL_ENTRIES: usize = 1_000;
const MAX_ENTRIES: usize = 20_000;
const RESULTS: [&str; 4] = ["ok", "refused", "failed", "unknown"];
const AUDIT: &str = "/shoal/audit";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/tokens", get(list).post(create))
        .route("/shoal/tokens/{name}", delete(remove))
        .route("/shoal/identity", get(identity))
        .route(AUDIT, get(audit))
}

async fn list(State(ctx): State<ApiContext>) -> Answer {
    ctx.swarm.catch_up().await?;
    let all = ctx.read(|state| TOKENS.values(state))?.into_iter().filter(|token| !token.is_removed);
    Ok(ok(json!(Vec::from_iter(all.map(|token| token.permit)))))
}

/// The body is a [`Permit`] without its times, and the parameter `seconds` is how long it works.
async fn create(State(ctx): State<ApiContext>, params: Params, body: Body) -> Answer {
    let permit = serde_json::from_slice::<Permit>(&params::bytes(body).await?);
    let permit = permit.map_err(|error| ApiError::bad(format!("invalid JSON: {error}")))?;
    let life = params.number("seconds")?.map_or(USUAL_LIFE, Duration::from_secs);
    if life > MAX_LIFE || life.is_zero() {
        return Err(ApiError::bad("a token's lifetime must be between one second and ten years"));
    }
    let permit = Permit { created: now(), expires: now().after(life), ..permit };
    let (token, text) = shoal_roles::mint(permit.clone(), &Zeroizing::new(rand::random()));
    ctx.swarm.call(ControlCall::Token(TokenCall::Create(Box::new(token)))).await?;
    let warnings = warnings(&ctx, &permit)?;
    Ok(created(json!(NewToken { token: text, permit, warnings })))
}

fn warnings(ctx: &ApiContext, permit: &Permit) -> Result<Vec<String>, ApiError> {
    let mut all = ctx.read(|state| shoal_roles::Scope::new(state, permit).closed_services())?;
    all.retain(|_| permit.role == TokenRole::Deployer);
    all.extend((!ctx.daemon.verifies_clients).then(|| {
        format!(
            "{} has no TCP socket with --tlsverify. Only there does a client need a token: at the \
             others it can leave the token out, and has all rights",
            ctx.daemon.hostname
        )
    }));
    Ok(all)
}

async fn remove(State(ctx): State<ApiContext>, Path(name): Path<String>) -> Answer {
    ctx.swarm.call(ControlCall::Token(TokenCall::Remove(name))).await?;
    Ok(no_content())
}

/// The client's token, or null.
async fn identity(permit: Option<Extension<Arc<Permit>>>) -> Answer {
    Ok(ok(json!({ "Token": permit.map(|Extension(permit)| permit) })))
}

/// With `all=1` a manager merges the logs of all nodes.
async fn audit(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    params: Params,
) -> Answer {
    let text = |key| params.get(key).map(str::to_owned);
    let (since, until) = (time_param(&params, "since")?, time_param(&params, "until")?);
    let filter = AuditFilter {
        since,
        until,
        user: text("user"),
        object: text("object"),
        result: text("result"),
    };
    if filter.result.as_deref().is_some_and(|result| !RESULTS.contains(&result)) {
        return Err(ApiError::bad(format!("a result is one of {}", RESULTS.join(", "))));
    }
    let limit = params.number("limit")?.unwrap_or(USUAL_ENTRIES);
    if !(1..=MAX_ENTRIES).contains(&limit) {
        return Err(ApiError::bad(format!("the limit is from 1 to {MAX_ENTRIES}")));
    }
    let nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned())).ok();
    let Some((cluster, nodes)) = cluster.zip(nodes).filter(|_| params.flag("all")) else {
        let unreadable = |error| ApiError::internal(format!("cannot read the audit log: {error}"));
        let entries = ctx.audit.read(filter, limit).await.map_err(unreadable)?;
        return Ok(ok(json!(AuditLog { entries, missing: Vec::new() })));
    };
    let keys = ["since", "until", "user", "object", "result", "limit"];
    let pairs = keys.into_iter().filter_map(|key| Some((key, params.get(key)?)));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let (mut entries, mut missing) = (Vec::new(), Vec::new());
    for (node, answer) in
        nodes.iter().zip(cluster.get_each(&nodes, &format!("{AUDIT}?{query}")).await)
    {
        let answer = answer.map_err(|error| error.message);
        match answer.and_then(|it| AuditLog::deserialize(it).map_err(|error| error.to_string())) {
            // A worker cannot put entries into the name of another node.
            Ok(found) => entries.extend(
                found
                    .entries
                    .into_iter()
                    .take(limit)
                    .map(|it| AuditEntry { node: node.hostname().to_owned(), ..it }),
            ),
            Err(reason) => missing.push(MissingNode { node: node.hostname().to_owned(), reason }),
        }
    }
    entries.sort_by_key(|entry| entry.time_nano);
    entries.drain(..entries.len().saturating_sub(limit));
    Ok(ok(json!(AuditLog { entries, missing })))
}

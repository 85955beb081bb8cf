//! Guests of networks. Not part of Docker's API.
use super::{
    created,
    methods::{delete, get},
    no_content, ok,
};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params,
};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
};
use serde_json::json;
use shoal_common::spawn_to_end;
use shoal_model::{
    GUEST_PREFIX,
    api::{GuestNode, InvitedGuest},
    is_guest,
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/guests", get(list).post(invite))
        .route("/shoal/guests/{name}", delete(revoke))
        .route("/shoal/guest-nodes", get(nodes))
}

/// This node's guests.
async fn list(State(ctx): State<ApiContext>) -> Answer {
    Ok(ok(json!(ctx.guests.list())))
}

/// The nodes that have guests, with their names.
async fn nodes(State(ctx): State<ApiContext>) -> Answer {
    ctx.swarm.catch_up().await?;
    Ok(ok(ctx.read(|state| {
        let hosts = state.nodes.values().filter_map(|node| {
            let guests = node.attachments.iter().filter(|at| is_guest(&at.container));
            let names = Vec::from_iter(guests.filter_map(|at| at.name.strip_prefix(GUEST_PREFIX)));
            // A manager may have guests that are without an address at present.
            let may_have_some = !names.is_empty() || node.manager_addr.is_some();
            may_have_some.then(|| {
                json!(GuestNode {
                    id: node.id.clone(),
                    hostname: node.hostname().to_owned(),
                    guests: names.into_iter().map(str::to_owned).collect()
                })
            })
        });
        hosts.collect()
    })?))
}

async fn invite(State(ctx): State<ApiContext>, body: Body) -> Answer {
    ctx.read(|_| ())?;
    let (request, address) = (params::json(body).await?, ctx.swarm.info().node_addr);
    // A client that leaves must not interrupt it half-way.
    let invited = spawn_to_end(async move { ctx.guests.invite(request).await }).await?;
    let (guest, key, port) = invited.map_err(|error| ApiError::bad(format!("{error:#}")))?;
    Ok(created(json!(InvitedGuest { guest, node_key: key, node_addr: address, port })))
}

async fn revoke(State(ctx): State<ApiContext>, Path(name): Path<String>) -> Answer {
    let missing = ApiError::not_found(format!("no such guest: {name}"));
    let revoked = spawn_to_end(async move { ctx.guests.revoke(&name).await }).await?;
    revoked
        .map_err(|error| ApiError::internal(format!("{error:#}")))?
        .then(no_content)
        .ok_or(missing)
}

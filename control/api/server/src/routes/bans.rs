//! Clients that are kept from all published ports. These routes are not part of Docker's API.
use super::methods::{get, post};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params,
};
use axum::{Json, Router, body::Body, extract::State, response::IntoResponse};
use serde::de::DeserializeOwned;
use shoal_common::spawn_blocking;
use shoal_model::{
    BanAction, BanRequest, ClientPrefix,
    api::{LiftedBans, NewBans},
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/bans", get(list).post(ban)).route("/shoal/bans/lift", post(lift))
}

async fn list(State(ctx): State<ApiContext>) -> Answer {
    Ok(spawn_blocking(move || Json(ctx.balancing.bans()).into_response()).await?)
}

async fn ban(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let NewBans { clients, seconds } = exactly(body).await?;
    if seconds == Some(0) {
        return Err(ApiError::bad(
            "Seconds is 0: specify a positive number, or omit it for a permanent ban",
        ));
    }
    change(&ctx, &clients, BanAction::Ban { seconds }).await
}

async fn lift(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let LiftedBans { clients, own } = exactly(body).await?;
    change(&ctx, &clients, BanAction::Lift { own }).await
}

/// Refuses unknown fields: with a misspelt `Seconds` a ban would last for ever.
async fn exactly<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    let given = params::given(body).await?;
    match given.unknown.first() {
        Some(field) => Err(ApiError::bad(format!("unknown field {field}"))),
        None => Ok(given.value),
    }
}

async fn change(ctx: &ApiContext, clients: &[String], action: BanAction) -> Answer {
    let clients = clients.iter().map(|client| client.parse::<ClientPrefix>());
    let clients = clients.collect::<Result<_, _>>().map_err(|e| ApiError::bad(e.to_string()))?;
    Ok(Json(ctx.balancing.change_bans(BanRequest { clients, action }).await?).into_response())
}

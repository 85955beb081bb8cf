//! The API routes for alerts.
use axum::{body::Body, extract::Path};
use shoal_api::feature::{
    Access::Admins, Answer, ApiError, Ctx, FeatureRoute, Params, call_leader, read_json,
};
use shoal_model::{ControlCall::Alert, alerts::AlertCall};
use std::time::Duration;

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/alerts", Admins, list),
        FeatureRoute::new("POST /shoal/alerts/receivers/{name}", Admins, add_receiver),
        FeatureRoute::new("DELETE /shoal/alerts/receivers/{name}", Admins, remove_receiver),
        FeatureRoute::new("POST /shoal/alerts/receivers/{name}/test", Admins, test_receiver),
        FeatureRoute::new("POST /shoal/alerts/mutes/{what}", Admins, mute),
    ]
}

async fn list(ctx: Ctx) -> Answer {
    call_leader(&ctx, Alert(AlertCall::List)).await
}

async fn add_receiver(ctx: Ctx, Path(name): Path<String>, body: Body) -> Answer {
    let receiver = read_json(body).await?;
    call_leader(&ctx, Alert(AlertCall::Add(name, receiver))).await
}

async fn remove_receiver(ctx: Ctx, Path(name): Path<String>) -> Answer {
    call_leader(&ctx, Alert(AlertCall::Remove(name))).await
}

async fn test_receiver(ctx: Ctx, Path(name): Path<String>) -> Answer {
    call_leader(&ctx, Alert(AlertCall::Test(name))).await
}

async fn mute(ctx: Ctx, Path(what): Path<String>, params: Params) -> Answer {
    let seconds = params
        .number("seconds")?
        .ok_or_else(|| ApiError::bad("the parameter seconds is missing"))?;
    call_leader(&ctx, Alert(AlertCall::Mute(what, Duration::from_secs(seconds)))).await
}

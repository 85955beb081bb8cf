//! The API routes for standby copies.
use axum::extract::Path;
use shoal_api::feature::{
    Access::{Admins, Readers},
    Answer, Ctx, FeatureRoute, Listing, call_leader,
};
use shoal_model::{ControlCall::Standby, standby::StandbyCall};

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/standbys", Readers(Listing::Volumes), list),
        FeatureRoute::new("POST /shoal/standbys/{volume}/takeover", Admins, take_over),
    ]
}

async fn list(ctx: Ctx) -> Answer {
    call_leader(&ctx, Standby(StandbyCall::List)).await
}

async fn take_over(ctx: Ctx, Path(volume): Path<String>) -> Answer {
    call_leader(&ctx, Standby(StandbyCall::TakeOver(volume))).await
}

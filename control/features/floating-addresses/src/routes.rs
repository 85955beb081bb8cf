//! The API routes for floating addresses.
use axum::extract::Path;
use shoal_api::feature::{
    Access::Admins, Answer, ApiError, Ctx, FeatureRoute, Params, call_leader,
};
use shoal_model::{
    ControlCall::Address,
    floating::{AddressCall, Floating},
};
use std::net::IpAddr;

pub(crate) fn all() -> Vec<FeatureRoute> {
    vec![
        FeatureRoute::new("GET /shoal/addresses", Admins, list),
        FeatureRoute::new("POST /shoal/addresses/{address}", Admins, create),
        FeatureRoute::new("DELETE /shoal/addresses/{address}", Admins, remove),
    ]
}

async fn list(ctx: Ctx) -> Answer {
    call_leader(&ctx, Address(AddressCall::List)).await
}

async fn create(ctx: Ctx, Path(text): Path<String>, params: Params) -> Answer {
    let new = Floating {
        address: address(&text)?,
        node_label: params.get("node-label").filter(|label| !label.is_empty()).map(str::to_owned),
        cloud: params.flag("cloud"),
        holder: None,
        macs: Vec::new(),
    };
    call_leader(&ctx, Address(AddressCall::Create(new))).await
}

async fn remove(ctx: Ctx, Path(text): Path<String>) -> Answer {
    call_leader(&ctx, Address(AddressCall::Remove(address(&text)?))).await
}

fn address(text: &str) -> Result<IpAddr, ApiError> {
    let parsed = text.parse().map(|address: IpAddr| address.to_canonical());
    parsed.map_err(|_| ApiError::bad(format!("{text:?} is not an IP address")))
}

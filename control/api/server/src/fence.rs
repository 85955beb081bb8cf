//! Rejects the changes of a deployment that has lost its stack's lease. Requests without a lease,
//! such as those from Docker's client, always pass.
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    pass::pass,
    server::Peer,
};
use axum::{Router, extract::Request, http::HeaderMap};
use shoal_model::{
    ControlCall, ControlError, ErrorKind,
    stacks::{LEASE_HEADER, LEASE_TIME, LeaseAction, LeaseId, StackCall},
};
use std::sync::Arc;
use tokio::time::sleep;

/// Containers are not fenced, because a failed takeover must restart them even without a leader.
const FENCED: [&str; 6] = [
    "/services/",
    "/networks/",
    "/secrets/",
    "/configs/",
    "/shoal/binds/keep",
    "/shoal/binds/takeover",
];

/// The call that renews the lease in these headers, if they have one.
pub fn lease_in(headers: &HeaderMap) -> Result<Option<StackCall>, ApiError> {
    let Some(value) = headers.get(LEASE_HEADER) else { return Ok(None) };
    let Some((stack, id)) = value.to_str().ok().and_then(|text| text.split_once('/')) else {
        return Err(ApiError::bad(format!("the header {LEASE_HEADER} must be STACK/ID")));
    };
    let lease = LeaseId(id.to_owned());
    Ok(Some(StackCall { stack: stack.to_owned(), lease, action: LeaseAction::Renew }))
}

/// Handles a request whose body has arrived. The lease is renewed first and until the handler ends,
/// so no other deployment can start between the check and the change.
pub(crate) async fn pass_fenced(ctx: &ApiContext, routes: Router, request: Request) -> Answer {
    let path = request.uri().path();
    let is_fenced = !request.method().is_safe()
        && (FENCED.iter().any(|start| path.starts_with(start)) || path.ends_with("/tag"))
        && request.extensions().get::<Arc<Peer>>().is_some();
    let renewal = if is_fenced { lease_in(request.headers())? } else { None };
    let Some(renewal) = renewal else { return Ok(pass(routes, request).await) };
    renew(ctx, &renewal).await?;
    let until_lost = async {
        loop {
            sleep(LEASE_TIME / 4).await;
            if let Err(error) = renew(ctx, &renewal).await
                && error.kind == ErrorKind::AlreadyExists
            {
                return error;
            }
        }
    };
    tokio::select! {
        response = pass(routes, request) => Ok(response),
        error = until_lost => Err(error.into()),
    }
}

async fn renew(ctx: &ApiContext, renewal: &StackCall) -> Result<(), ControlError> {
    ctx.swarm.call(ControlCall::Stack(renewal.clone())).await.map(drop)
}

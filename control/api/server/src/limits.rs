//! What the token of a viewer or deployer leaves to a request. Handlers that list or change the
//! cluster's objects go through this; `gate` has checked the route and the object in the path before.
use crate::{context::ApiContext, error::ApiError};
use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use shoal_model::{ControlCall, State, access::Permit};
use shoal_roles::Scope;
use std::{convert::Infallible, fmt::Display, sync::Arc};

/// An extension of requests. `None`: the client has no limits.
#[derive(Clone, Default)]
pub(crate) struct Limits(pub(crate) Option<Arc<Permit>>);

impl<S: Sync> FromRequestParts<S> for Limits {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Limits, Infallible> {
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}

/// The response to what a token does not allow.
pub(crate) fn forbidden(permit: &Permit, why: impl Display) -> ApiError {
    let (role, name) = (permit.role.as_str(), &permit.name);
    ApiError::new(StatusCode::FORBIDDEN, format!("not allowed for the {role} {name}: {why}"))
}

impl Limits {
    /// The objects that the client may see; `None` is all.
    pub(crate) fn scope<'a>(&'a self, state: &'a State) -> Option<Scope<'a>> {
        self.0.as_deref().map(|permit| Scope::new(state, permit))
    }

    /// Refuses a change that the client may not make.
    pub(crate) fn check(&self, ctx: &ApiContext, call: &ControlCall) -> Result<(), ApiError> {
        if self.0.is_none() {
            return Ok(());
        }
        ctx.read(|state| self.check_in(state, call))?
    }

    /// The same for a given state.
    pub(crate) fn check_in(&self, state: &State, call: &ControlCall) -> Result<(), ApiError> {
        let Some(permit) = &self.0 else { return Ok(()) };
        Scope::new(state, permit).check_call(call).map_err(|why| forbidden(permit, why))
    }

    /// Makes a change if the client may.
    pub(crate) async fn call(
        &self,
        ctx: &ApiContext,
        call: ControlCall,
    ) -> Result<String, ApiError> {
        self.check(ctx, &call)?;
        Ok(ctx.swarm.call(call).await?)
    }
}

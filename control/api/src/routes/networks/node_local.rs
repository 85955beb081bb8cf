//! Checks requests for node-local networks of the cluster: `macvlan` and `ipvlan` with the scope
//! `swarm`.
use crate::{context::ApiContext, error::ApiError};
use axum::http::StatusCode;
use shoal_cores::check_without_settings;
use shoal_model::{config_from, docker, is_node_local};

/// As in Docker, the node that the client asks must have the configuration network, too.
pub(super) fn check(
    ctx: &ApiContext,
    request: &docker::NetworkCreateRequest,
) -> Result<(), ApiError> {
    let name = &request.name;
    if !is_node_local(request) {
        return Err(ApiError::bad(format!(
            "network {name}: the scope \"swarm\" is only for the drivers overlay, macvlan and ipvlan: \
             a bridge network is one node's, so give services an overlay"
        )));
    }
    let Some(from) = config_from(request) else {
        return Err(ApiError::bad(format!(
            "network {name}: with this driver, the scope \"swarm\" needs a configuration network \
             (--config-from)"
        )));
    };
    let settings = check_without_settings(request);
    settings.map_err(|reason| ApiError::new(StatusCode::FORBIDDEN, reason))?;
    match ctx.containers.configurations().iter().any(|one| one.name() == from) {
        true => Ok(()),
        false => Err(ApiError::not_found(format!("configuration network {from:?} does not exist"))),
    }
}

//! Checks requests for node-local networks of the cluster: `macvlan`, `ipvlan` and plugins with
//! the scope `swarm`.
use crate::{context::ApiContext, error::ApiError};
use axum::http::StatusCode;
use shoal_decisions::check_without_settings;
use shoal_model::{config_from, docker, is_node_local, network_plugin};

/// As in Docker, the node that the client asks must have the plugin and the configuration network,
/// too.
pub(super) fn check(
    ctx: &ApiContext,
    request: &docker::NetworkCreateRequest,
) -> Result<(), ApiError> {
    let name = &request.name;
    if !is_node_local(request) {
        return Err(ApiError::bad(format!(
            "network {name}: the scope \"swarm\" is only for the drivers overlay, macvlan and \
             ipvlan, and for plugins: a bridge network is local to one node, so use an overlay \
             for services"
        )));
    }
    if let Some(plugin) = network_plugin(request)
        && !ctx.containers.has_plugin(plugin)
    {
        return Err(ApiError::not_found(format!("plugin {plugin:?} not found")));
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

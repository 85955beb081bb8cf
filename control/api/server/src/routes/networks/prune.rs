//! Removes networks that nothing uses.
use super::{catch_up, is_used, of_this_node, on_manager, running};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    events::{Event, now},
    filters::{PruneFilter, in_labels},
    params::Params,
    routes::ok,
};
use axum::extract::State;
use serde_json::json;
use shoal_decisions::network_user;
use shoal_model::{ControlCall, Network, Timestamp};

pub(super) async fn prune(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filter = PruneFilter::parse(params.get("filters"), now())?;
    let chosen = |n: &Network| filter.selects(n.meta.created, in_labels(&n.spec.labels));
    // Without a leader, only this node's networks are pruned.
    let unused: Vec<(String, String)> = match catch_up(&ctx).await {
        Err(_) => Vec::new(),
        Ok(()) => on_manager(&ctx, |state| {
            let unused =
                state.networks.values().filter(|n| !n.ingress && network_user(state, n).is_none());
            unused.filter(|n| chosen(n)).map(|n| (n.id.clone(), n.name().to_owned())).collect()
        })?,
    };
    let mut deleted = Vec::new();
    for (id, name) in unused {
        match ctx.swarm.call(ControlCall::RemoveNetwork { id }).await {
            Ok(_) => deleted.push(name),
            // It may have been used or removed in the meantime.
            Err(e) => tracing::debug!(network = name, error = %e, "not pruned"),
        }
    }
    let own = of_this_node(&ctx, &running(&ctx));
    for network in ctx.containers.networks() {
        let created = Timestamp(network.created.timestamp_nanos_opt().unwrap_or(0));
        let in_use = own.iter().any(|own| own["Id"] == network.id.as_str() && is_used(own));
        let label = |name: &str| network.labels.get(name).map(String::as_str);
        if in_use || !filter.selects(created, label) {
            continue;
        }
        match ctx.containers.remove_network(&network.id).await {
            Ok(()) => deleted.push(network.name),
            Err(e) => {
                let error = ApiError::from(e);
                tracing::debug!(network = network.name, %error, "not pruned");
            }
        }
    }
    ctx.events.publish(Event::pruned("network", 0));
    Ok(ok(json!({ "NetworksDeleted": deleted })))
}

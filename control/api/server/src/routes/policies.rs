//! What watched services have done, and the labels that would allow it. Not part of Docker's API.
use super::{methods::get, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    lookup,
};
use axum::{
    Extension, Router,
    extract::{Path, State},
};
use serde_json::json;
use shoal_common::spawn_blocking;
use shoal_labels::{WATCH, asks_for_route};
use shoal_model::{
    MAX_ALLOWED_SERVICES, Service, ServiceOptions,
    api::{NodeResponses, PolicySuggestion},
    host_mode_ports, own_resolvers, publishes_ports,
};
use shoal_network::kernel_id;
use shoal_policy::{Observation, Policy, SeenCaller, Subject, suggest};
use std::collections::BTreeMap;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/policy/suggestion/{service}", get(suggestion))
        .route("/shoal/policy/observation/{service}", get(observation))
}

/// What this node has seen of a service, by its full id. Managers ask all nodes for that.
async fn observation(State(ctx): State<ApiContext>, Path(service): Path<String>) -> Answer {
    Ok(ok(json!(spawn_blocking(move || ctx.balancing.observation(&service)).await??)))
}

/// The labels for a service, by name or id.
async fn suggestion(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(service): Path<String>,
) -> Answer {
    let (id, subject) = ctx.read(|state| {
        let service = lookup::service(state, &service)?;
        Ok::<_, ApiError>((service.id.clone(), subject(service)?))
    })??;
    let cluster = cluster.ok_or_else(|| ApiError::unsupported("asking other nodes here is"))?;
    // All nodes, since a task may have run anywhere, and each knows its own callers.
    let NodeResponses { nodes: answers, missing } =
        cluster.all_in_time(&format!("/shoal/policy/observation/{id}")).await?;
    let unreadable =
        |error| ApiError::internal(format!("a node's response is not understood: {error}"));
    let seen: Result<Vec<Observation>, _> =
        answers.into_values().map(serde_json::from_value).collect();
    let mut seen = seen.map_err(unreadable)?;
    // A node forgets a caller that has no task on its networks any more.
    let names: BTreeMap<u64, String> = ctx.read(|state| {
        state.services.values().map(|one| (kernel_id(&one.id), one.name().to_owned())).collect()
    })?;
    for one in &mut seen {
        let callers = std::mem::take(&mut one.callers).into_iter();
        let named =
            |one: SeenCaller| SeenCaller { name: names.get(&one.id).cloned().or(one.name), ..one };
        one.callers = callers.map(named).collect();
    }
    Ok(ok(json!(PolicySuggestion { suggestion: suggest(&subject, &seen), missing })))
}

fn subject(service: &Service) -> Result<Subject, ApiError> {
    let (name, spec) = (service.name(), &service.spec);
    let policy = Policy::from_accepted(|label| spec.labels.as_ref()?.get(label));
    if !policy.is_some_and(|policy| policy.watches) {
        return Err(ApiError::conflict(format!(
            "service {name} is not watched: `shoal service update --label-add {WATCH}=true {name}`"
        )));
    }
    let labels = || spec.labels.iter().flatten();
    let options = ServiceOptions::of(spec);
    // These get a share of what another service's ports receive.
    let serves_others = options.canary.is_some() || options.group().is_some();
    Ok(Subject {
        name: name.to_owned(),
        stack: options.stack,
        resolvers: own_resolvers(spec).collect(),
        is_public: publishes_ports(spec)
            || !host_mode_ports(spec).is_empty()
            || serves_others
            || labels().any(|(label, _)| asks_for_route(label)),
        max_callers: options.watches_callers.then_some(MAX_ALLOWED_SERVICES),
    })
}

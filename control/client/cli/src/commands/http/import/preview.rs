//! The routes that the proxy would have after an import.
use super::{neighbours::Cluster, plan::Plan};
use crate::{
    client::Client,
    commands::http::{PATH, typed},
    error::{CliError, CliResult},
    text::{at, escape, list, number},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::DateTime;
use serde_json::Value;
use shoal_model::{ErrorCode, UnfitResolver};
use shoal_routes::{Challenge, RouteTable, ServiceLabels, ServiceNetwork, compile};

/// Asks the leader, which also refuses settings that it would not take. It does not have the configs
/// that are yet to be stored, so it is asked without them, and with such the routes are made here.
pub(super) async fn routes(
    client: &Client,
    plan: &mut Plan,
    cluster: &Cluster,
) -> CliResult<RouteTable> {
    // Each further round has one setting less.
    loop {
        let mut asked = plan.settings.clone();
        asked.configs.retain(|name| plan.stored.iter().all(|stored| stored.name != *name));
        match client.post_json(&format!("{PATH}?dry-run=true"), &asked).await {
            Err(CliError::Daemon { code: ErrorCode::ResolverUnfit, message, .. })
                if give_up(plan, &message) => {}
            Err(error) => return Err(error),
            Ok(answer) if asked.configs == plan.settings.configs => return Ok(typed(answer)?.table),
            Ok(_) => return compiled(client, plan, cluster).await,
        }
    }
}

/// Takes the provider of the resolver that `refusal` names out of the plan, if it has one.
pub(super) fn give_up(plan: &mut Plan, refusal: &str) -> bool {
    let Some(UnfitResolver { name, cause }) = UnfitResolver::named_in(refusal) else {
        return false;
    };
    let resolver = plan.settings.resolvers.get_mut(name);
    let had_other =
        resolver.is_some_and(|one| std::mem::take(&mut one.challenge) != Challenge::Http);
    if had_other {
        plan.lose_provider(name, cause);
    }
    had_other
}

async fn compiled(client: &Client, plan: &Plan, cluster: &Cluster) -> CliResult<RouteTable> {
    let planned = |name: &str| plan.stored.iter().find(|stored| stored.name == name);
    let mut contents = Vec::new();
    for name in &plan.settings.configs {
        contents.push(match planned(name) {
            Some(stored) => stored.content.to_vec(),
            None => {
                let config: Value = client.get(&format!("/configs/{}", escape(name))).await?;
                BASE64_STANDARD.decode(at(&config, "/Spec/Data")).map_err(CliError::bad_response)?
            }
        });
    }
    let configs = plan.settings.configs.iter().zip(&contents);
    let configs: Vec<_> = configs.map(|(name, data)| (&**name, Some(&**data))).collect();
    let Cluster { services, networks, .. } = cluster;
    let services: Vec<_> = services.iter().map(|service| labels(service, networks)).collect();
    Ok(compile(&plan.settings, &services, &configs))
}

fn labels<'a>(service: &'a Value, networks: &'a [Value]) -> ServiceLabels<'a> {
    let network = |id: &str, aliases: &'a [Value]| {
        let network = networks.iter().find(|network| at(network, "/Id") == id)?;
        Some(ServiceNetwork {
            id: at(network, "/Id"),
            name: at(network, "/Name"),
            internal: network["Internal"] == true,
            aliases: aliases.iter().filter_map(Value::as_str).collect(),
        })
    };
    let own = list(service, "/Spec/TaskTemplate/Networks").iter();
    let own = own.filter_map(|given| network(at(given, "/Target"), list(given, "/Aliases")));
    let ingress = networks.iter().find(|network| network["Ingress"] == true).map(|n| at(n, "/Id"));
    let vips = list(service, "/Endpoint/VirtualIPs");
    let ingress = ingress.filter(|id| vips.iter().any(|vip| at(vip, "/NetworkID") == *id));
    let labels = service["Spec"]["Labels"].as_object().into_iter().flatten();
    let ports = list(service, "/Endpoint/Ports").iter();
    let created = DateTime::parse_from_rfc3339(at(service, "/CreatedAt")).ok();
    ServiceLabels {
        id: at(service, "/ID"),
        name: at(service, "/Spec/Name"),
        created: created.and_then(|time| time.timestamp_nanos_opt()).unwrap_or(0),
        labels: labels.filter_map(|(key, value)| Some((&**key, value.as_str()?))).collect(),
        target_ports: ports.filter_map(|p| number(p, "/TargetPort").try_into().ok()).collect(),
        networks: own.chain(ingress.and_then(|id| network(id, &[]))).collect(),
    }
}

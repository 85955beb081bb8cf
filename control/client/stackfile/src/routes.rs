//! Routes of a file for one host, which has them among the labels of the containers.
//!
//! The labels are copied to the service. They also stay where they are, so that no task is replaced.

use shoal_labels::{HTTP_HOST, HTTP_PORT, TRAEFIK_ENABLE, parse_traefik_flag};
use shoal_model::docker::{EndpointPortConfigProtocolEnum as Protocol, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

const OWN: &str = "shoal.http.";
const TRAEFIK: &str = "traefik.";
/// The port of a route where nothing names one.
const USUAL_PORT: u16 = 80;

/// Copies the labels for routes from a service's containers to the service, unless that has a route
/// of its own. Returns whether it has copied any.
pub fn copy(spec: &mut ServiceSpec) -> bool {
    let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
    let Some(of_containers) = container.and_then(|container| container.labels.as_ref()) else {
        return false;
    };
    let own = Labels::of(spec.labels.iter().flatten());
    let theirs = Labels::of(of_containers.iter());
    // A service of Traefik without any router gets one by default.
    let is_routed =
        own.has_router() || !theirs.has_router() && !own.names("http", "services").is_empty();
    if is_routed || !theirs.0.keys().any(|name| name == HTTP_HOST || name.starts_with(TRAEFIK)) {
        return false;
    }
    let mut copied = of_containers.clone();
    copied.retain(|name, _| {
        let name = name.to_ascii_lowercase();
        (name.starts_with(OWN) || name.starts_with(TRAEFIK)) && !own.0.contains_key(&name)
    });
    for (name, value) in &copied {
        spec.labels.get_or_insert_default().insert(name.clone(), value.clone());
    }
    !copied.is_empty()
}

/// The labels that a service needs for what the containers of Compose get by default: a port, and
/// the name `SERVICE-PROJECT`. `ports` are those at which it may listen.
pub fn defaults(spec: &ServiceSpec, name: &str, ports: &BTreeSet<u16>) -> BTreeMap<String, String> {
    let labels = Labels::of(spec.labels.iter().flatten());
    let mut added = BTreeMap::new();
    let lowest = ports.first().unwrap_or(&USUAL_PORT).to_string();
    if labels.0.contains_key(HTTP_HOST) && !labels.0.contains_key(HTTP_PORT) && ports.len() <= 1 {
        added.insert(HTTP_PORT.to_owned(), lowest.clone());
    }
    let enable = labels.0.get(TRAEFIK_ENABLE).map(|value| parse_traefik_flag(value) == Some(true));
    if enable == Some(false) {
        return added;
    }
    let words = name.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    let name = Vec::from_iter(words).join("-");
    // A second route would go past the guards of one that the labels ask for.
    let is_bare = !labels.has_router()
        && [("http", "middlewares"), ("udp", "routers"), ("tcp", "services")]
            .iter()
            .all(|(protocol, group)| labels.names(protocol, group).is_empty());
    for protocol in ["http", "tcp"] {
        let key = |group: &str, name: &str, end: &str| {
            format!("{TRAEFIK}{protocol}.{group}.{name}.{end}")
        };
        let [mut routers, mut pools] = ["routers", "services"].map(|g| labels.names(protocol, g));
        if protocol == "http" {
            routers.extend((is_bare && enable.is_some() && pools.len() < 2).then(|| name.clone()));
            let rules = routers.iter().map(|router| key("routers", router, "rule"));
            let missing = rules.filter(|rule| labels.get(rule).is_none());
            added.extend(missing.map(|rule| (rule, format!("Host(`{name}`)"))));
        }
        let leads_here = |router: &String| {
            let pool = labels.get(&key("routers", router, "service"));
            pool.is_none_or(|pool| pool.trim_end_matches("@docker").eq_ignore_ascii_case(&name))
        };
        if pools.is_empty() && routers.iter().any(leads_here) {
            pools.insert(name.clone());
        }
        for pool in pools {
            let targets = [
                "loadbalancer.server.port",
                "loadbalancer.server.url",
                "weighted.",
                "mirroring.",
                "failover.",
            ];
            let has = |end: &&str| {
                let start = key("services", &pool, end).to_ascii_lowercase();
                labels.0.keys().any(|label| label.starts_with(&start))
            };
            if !targets.iter().any(has) {
                added.insert(key("services", &pool, targets[0]), lowest.clone());
            }
        }
    }
    added
}

/// The TCP ports of the containers that a service publishes.
pub fn published(spec: &ServiceSpec) -> BTreeSet<u16> {
    let ports = spec.endpoint_spec.iter().flat_map(|endpoint| endpoint.ports.iter().flatten());
    let tcp = ports.filter(|port| port.protocol == Some(Protocol::TCP));
    tcp.filter_map(|port| port.target_port?.try_into().ok()).collect()
}

/// The port of `80` or `80/tcp`; of a range, the first.
pub fn tcp_port(text: &str) -> Option<u16> {
    let (ports, protocol) = text.trim().split_once('/').unwrap_or((text.trim(), "tcp"));
    ports.split('-').next()?.parse().ok().filter(|_| protocol.eq_ignore_ascii_case("tcp"))
}

/// Labels in lower case, as Traefik compares them, and their names as they are written.
struct Labels(BTreeMap<String, String>, Vec<String>);

impl Labels {
    fn of<'a>(all: impl Iterator<Item = (&'a String, &'a String)> + Clone) -> Labels {
        let lower = |(name, value): (&String, &String)| {
            (name.to_ascii_lowercase(), value.trim().to_ascii_lowercase())
        };
        Labels(all.clone().map(lower).collect(), all.map(|(name, _)| name.clone()).collect())
    }

    fn get(&self, name: &str) -> Option<&String> {
        self.0.get(&name.to_ascii_lowercase())
    }

    fn has_router(&self) -> bool {
        self.0.contains_key(HTTP_HOST)
            || ["http", "tcp"].iter().any(|protocol| !self.names(protocol, "routers").is_empty())
    }

    /// The names of Traefik's routers, services or middlewares.
    fn names(&self, protocol: &str, group: &str) -> BTreeSet<String> {
        let start = format!("{TRAEFIK}{protocol}.{group}.");
        let within = self.1.iter().filter(|label| label.to_ascii_lowercase().starts_with(&start));
        within
            .filter_map(|label| Some(label[start.len()..].split_once('.')?.0.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::map;
    use serde_json::json;

    fn spec(own: &str, of_containers: &str) -> ServiceSpec {
        let labels = |text: &str| map(&text.split_whitespace().collect()).unwrap();
        let container = json!({ "Labels": labels(of_containers) });
        let spec = json!({ "Labels": labels(own), "TaskTemplate": { "ContainerSpec": container } });
        crate::typed::service(&spec).unwrap()
    }

    #[test]
    fn routes_are_copied_with_their_guards_unless_the_service_has_one() {
        let route = "shoal.http.host=a shoal.http.users=u Traefik.http.middlewares.m.x=1";
        let all = format!("{route} other=1");
        for (own, theirs, expected) in [
            ("", &*all, route),
            ("shoal.http.host=b", &all, "shoal.http.host=b"),
            ("traefik.tcp.routers.r.rule=x", &all, "traefik.tcp.routers.r.rule=x"),
            ("", "shoal.http.users=u", ""),
            ("traefik.enable=false", "traefik.Enable=true", "traefik.enable=false"),
        ] {
            let mut found = spec(own, theirs);
            assert_eq!(copy(&mut found), own != expected);
            assert_eq!(found, spec(expected, theirs));
        }
    }

    #[test]
    fn a_route_gets_the_port_and_the_name_that_it_has_with_compose() {
        let port = |name| format!("traefik.http.services.{name}.loadbalancer.server.port=3000");
        let router = "traefik.http.routers.r.rule=x";
        for (labels, expected) in [
            ("shoal.http.host=a traefik.enable=true".to_owned(), "shoal.http.port=3000".to_owned()),
            (router.to_owned(), port("web-shop")),
            (format!("{router} traefik.http.routers.r.service=web-shop@docker"), port("web-shop")),
            (format!("{router} traefik.http.services.S.loadBalancer.server.scheme=h2c"), port("S")),
            (format!("{router} traefik.http.routers.r.service=other"), String::new()),
            (format!("{router} traefik.http.services.s.loadBalancer.server.port=1"), String::new()),
            ("traefik.enable=true traefik.http.middlewares.m.x=1".to_owned(), String::new()),
        ] {
            let added = defaults(&spec(&labels, ""), "web_shop", &[3000].into());
            assert_eq!(json!(added), json!(spec(&expected, "").labels), "{labels}");
        }
    }
}

//! Tells the managers of the containers whose labels ask the HTTP proxy for routes.

use shoal_common::boxed;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_containers::{ContainerInfo, HealthStatus};
use shoal_network::NetworkDriver;
use shoal_routes::{
    Container, ContainerNetwork, MAX_REPORT_BYTES, MAX_REPORTED, RunState, asks_for_routes,
    check_own_labels, counting_labels,
};
use tokio::time::{Instant, sleep, timeout};

use crate::conversion::NetworkMode;
use crate::endpoints;
use crate::error::{StandaloneError, invalid};
use crate::request::Request;
use crate::standalone::{Shared, Standalone, is_running};

/// Pause after an event, in which those that belong to it arrive.
const SETTLE: Duration = Duration::from_millis(50);
/// How soon a new membership is noticed, and a failed report repeated.
const TICK: Duration = Duration::from_secs(1);
/// An unchanged report is repeated after this time, since the cluster's state may have been restored.
const REPEAT: Duration = Duration::from_secs(60);
/// The same for an empty one, which most nodes have.
const REPEAT_EMPTY: Duration = Duration::from_secs(600);
/// Routes need only the lowest exposed port, and whether there is another.
const MAX_PORTS: usize = 2;
/// Bytes of a report that are kept for saying that it is full.
const SPARE_BYTES: usize = 4 << 10;
/// The containers of tasks have it. Their events are many, and change no report.
const TASK_LABEL: &str = "com.docker.swarm.task.id";

const OF_EARLIER_VERSION: &str = "it was created by a version of Shoal that read no labels of \
    containers, and has no routes until it is recreated: `docker compose up -d --force-recreate`";
const OF_IMAGE: &str = "the labels of its image do not create a route on their own: to use them, \
    give the container one of them, too";
const TOO_MANY: &str =
    "its node has too many containers with labels for the proxy: it and newer ones have no routes";

impl Standalone {
    /// Reports the containers whenever they change, while the node is in a cluster. Never returns.
    #[boxed]
    pub async fn report_routes(self) {
        let shared = &self.shared;
        let (mut events, mut connections) = (shared.runtime.events(), shared.networks.events());
        let (mut sent, mut again, mut has_changed) = (None, Instant::now(), true);
        let mut member = None;
        loop {
            let now = shared.plane.proxy_outlook().map(|(node, _)| node);
            if std::mem::replace(&mut member, now) != member || Instant::now() >= again {
                (sent, again) = (None, Instant::now() + REPEAT);
            }
            if member.is_some() && (has_changed || sent.is_none()) {
                let report = shared.routed_containers();
                if sent.as_ref() != Some(&report) {
                    let outcome = shared.plane.report_containers(&report).await;
                    if outcome.is_ok() {
                        again =
                            Instant::now() + if report.is_empty() { REPEAT_EMPTY } else { REPEAT };
                    }
                    if let Err(error) = &outcome {
                        tracing::debug!("the managers take no report of containers: {error:#}");
                    }
                    // A leader of an earlier version refuses all reports, and need not be asked often.
                    sent =
                        (outcome.is_ok() || report.is_empty() && sent.is_none()).then_some(report);
                }
            }
            let change = async {
                loop {
                    tokio::select! {
                        _ = connections.recv() => break,
                        event = events.recv() => match event {
                            Ok(event) if event.action.starts_with("exec_") => {}
                            Ok(event) if event.labels.contains_key(TASK_LABEL) => {}
                            _ => break,
                        }
                    }
                }
            };
            has_changed = timeout(TICK, change).await.is_ok();
            if has_changed {
                sleep(SETTLE).await;
                (events, connections) = (events.resubscribe(), connections.resubscribe());
            }
        }
    }
}

fn all_labels(request: &Request) -> BTreeMap<String, String> {
    request.config.labels.clone().into_iter().flatten().collect()
}

impl Shared {
    /// Checks the labels of a new container, of which `own` are not its image's. Returns a warning if
    /// they ask for a route that it cannot get.
    pub(crate) fn check_routes(
        &self,
        own: &BTreeMap<String, String>,
        request: &Request,
    ) -> Result<Option<String>, StandaloneError> {
        if !asks_for_routes(own) {
            return Ok(None);
        }
        let labels = counting_labels(own, &all_labels(request));
        check_own_labels(labels.iter().map(|(key, value)| (&**key, &**value))).or_else(invalid)?;
        let cause = match (NetworkMode::of(request), self.plane.proxy_outlook()) {
            (NetworkMode::Host | NetworkMode::None, _) => {
                "on the network host or none: put it on a bridge or an overlay network"
            }
            (_, None) => "without a swarm: run `docker swarm init`, then `shoal http enable`",
            (_, Some((_, false))) => "while it is off: run `shoal http enable` on a manager",
            (_, Some((_, true))) => return Ok(None),
        };
        Ok(Some(format!("Shoal's HTTP proxy gives this container no route {cause}")))
    }

    fn routed_containers(&self) -> Vec<Container> {
        let mut all = self.runtime.list();
        all.sort_by_key(|info| info.created);
        select(all.iter().filter_map(|info| self.described(info)).collect())
    }

    /// `None` for the container of a task.
    fn described(&self, info: &ContainerInfo) -> Option<Container> {
        let request = Request::of(&info.spec).ok()??;
        let (labels, withheld) = labels_of(&info.spec.labels, &request);
        let state = match info.health.as_ref().map(|health| health.status) {
            _ if !is_running(info) => RunState::Stopped,
            _ if info.paused || request.manually_stopped => RunState::Unfit,
            Some(HealthStatus::Unhealthy) => RunState::Unfit,
            Some(HealthStatus::Healthy) => RunState::Serving,
            _ if info.health_check.is_some() => RunState::Starting,
            _ => RunState::Serving,
        };
        let exposed = request.config.exposed_ports.iter().flatten();
        let ports: BTreeSet<u16> =
            exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        let lender = match NetworkMode::of(&request) {
            NetworkMode::Container(other) => self.runtime.inspect(&other).ok(),
            _ => None,
        };
        let lender = lender.and_then(|other| Some((Request::of(&other.spec).ok()??, other.id)));
        let (request, endpoint) = lender.unwrap_or((request, info.id.clone()));
        Some(Container {
            networks: self.reachable_networks(&endpoint, &request),
            endpoint,
            name: info.name.clone(),
            since: 0,
            started: info.started_at.map_or(0, |time| time.timestamp_millis()),
            state,
            labels,
            ports: ports.into_iter().take(MAX_PORTS).collect(),
            withheld: withheld.filter(|_| is_running(info)).map(str::to_owned),
        })
    }

    /// Overlays come first, since all proxies reach the container's own address there.
    fn reachable_networks(&self, id: &str, request: &Request) -> Vec<ContainerNetwork> {
        let defined = self.plane.networks_of(id);
        let attached = self.plane.endpoint(id).map(|own| own.networks).unwrap_or_default();
        let all = endpoints::wanted(request).into_iter().filter_map(|(name, settings)| {
            let aliases = settings.aliases.clone().unwrap_or_default();
            let found = (defined.iter().find(|network| network.name == name))
                .or_else(|| defined.iter().find(|network| network.id.starts_with(name)));
            let Some(network) = found else {
                return Some(ContainerNetwork { name: name.into(), aliases, ..Default::default() });
            };
            (!network.driver.has_own_interface()).then(|| ContainerNetwork {
                name: network.name.clone(),
                overlay: (network.driver == NetworkDriver::Overlay).then(|| network.id.clone()),
                internal: network.internal,
                aliases,
                address: attached.iter().find(|at| at.network_id == network.id).map(|at| at.v4),
            })
        });
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|network| network.overlay.is_none());
        all
    }
}

/// The labels that count, and why others do not.
fn labels_of(
    own: &BTreeMap<String, String>,
    request: &Request,
) -> (BTreeMap<String, String>, Option<&'static str>) {
    let all = all_labels(request);
    let withheld = match asks_for_routes(own) {
        true if request.gives_routes => return (counting_labels(own, &all), None),
        true => Some(OF_EARLIER_VERSION),
        false => asks_for_routes(&all).then_some(OF_IMAGE),
    };
    (counting_labels(&BTreeMap::new(), &all), withheld)
}

/// The containers that concern the proxy, as many as fit into a report.
fn select(mut all: Vec<Container>) -> Vec<Container> {
    let named = all.iter().flat_map(Container::named_hosts);
    let named: BTreeSet<String> = named.map(str::to_owned).collect();
    all.retain(|one| {
        asks_for_routes(&one.labels)
            || one.withheld.is_some()
            || named.iter().any(|host| one.is_called(host))
    });
    let mut bytes = SPARE_BYTES;
    let fitting = all.iter().take(MAX_REPORTED - 1).take_while(|one| {
        bytes += serde_json::to_vec(one).map_or(0, |json| json.len() + 1);
        bytes <= MAX_REPORT_BYTES
    });
    let fitting = fitting.count();
    if let Some(Container { endpoint, name, .. }) = all.split_off(fitting).into_iter().next() {
        let (state, withheld) = (RunState::Unfit, Some(TOO_MANY.to_owned()));
        all.push(Container { endpoint, name, state, withheld, ..Container::default() });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn neither_an_upgrade_nor_an_image_alone_gives_a_route() {
        let (host, guard) = (("shoal.http.host", "a.test"), ("shoal.http.allow", "10.0.0.0/8"));
        let all = labels(&[host, guard, ("traefik.enable", "true")]);
        let mut request: Request =
            serde_json::from_value(json!({ "Config": { "Labels": all } })).unwrap();
        assert_eq!(labels_of(&all, &request), (labels(&[]), Some(OF_EARLIER_VERSION)));
        request.gives_routes = true;
        assert_eq!(labels_of(&labels(&[]), &request), (labels(&[]), Some(OF_IMAGE)));
        assert_eq!(labels_of(&labels(&[host]), &request), (labels(&[host, guard]), None));
    }

    #[test]
    fn a_report_has_those_that_labels_name_and_says_when_it_is_full() {
        let plain = |name: &str| Container { name: name.into(), ..Container::default() };
        let asks = [("traefik.http.middlewares.a.forwardauth.address", "http://Auth:9091/x")];
        let web = Container { labels: labels(&asks), ..plain("web") };
        let chosen = select(vec![plain("db"), plain("auth"), web.clone()]);
        assert_eq!(chosen, [plain("auth"), web.clone()]);
        for one in [web, Container { labels: labels(&asks), ..plain(&"w".repeat(900)) }] {
            let full = select(vec![one; MAX_REPORTED + 1]);
            assert!(full.len() <= MAX_REPORTED);
            assert!(serde_json::to_vec(&full).unwrap().len() <= MAX_REPORT_BYTES);
            assert_eq!(full.last().unwrap().withheld.as_deref(), Some(TOO_MANY));
        }
    }
}

//! Single containers, as their nodes report them for routes. Reports are stored, so a field is never renamed.
use crate::values;
use serde::{Deserialize, Serialize};
pub(crate) use shoal_labels::TRAEFIK_ENABLE as ENABLE;
use std::{collections::BTreeMap, net::Ipv4Addr};

const OWN: &str = "shoal.http.";
const TRAEFIK: &str = "traefik.";
const COMPOSE: &str = "com.docker.compose.";
pub(crate) const PROJECT: &str = "com.docker.compose.project";
pub(crate) const SERVICE: &str = "com.docker.compose.service";
const ONE_OFF: &str = "com.docker.compose.oneoff";

/// Containers in one node's report. The leader refuses more.
pub const MAX_REPORTED: usize = 1_000;
/// Bytes of that report. With what the leader adds, it fits into a secret.
pub const MAX_REPORT_BYTES: usize = 400 << 10;
const ROUTED_PREFIX: &str = "routed-";

type Labels = BTreeMap<String, String>;

/// A container that has labels for the proxy, or that such labels name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// Its id, or that of the container whose networks it uses.
    pub endpoint: String,
    /// Its name.
    pub name: String,
    /// Version of the cluster's state at its first report. The leader sets it.
    pub since: u64,
    /// When it was started, in any unit.
    pub started: i64,
    /// Whether it runs, and may get requests.
    pub state: RunState,
    /// Its [`counting_labels`].
    pub labels: Labels,
    /// The lowest TCP ports that it exposes, in their order.
    pub ports: Vec<u16>,
    /// Its bridges and overlays.
    pub networks: Vec<ContainerNetwork>,
    /// Why labels that it has are left out, with the remedy.
    pub withheld: Option<String>,
}

/// How a container is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    /// It does not run.
    #[default]
    Stopped,
    /// Its health check has no result yet.
    Starting,
    /// It gets requests.
    Serving,
    /// It is unhealthy, paused or stopping.
    Unfit,
}

/// A network of a container.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerNetwork {
    /// Its name.
    pub name: String,
    /// Its id, if it is an overlay.
    pub overlay: Option<String>,
    /// Whether it is internal.
    pub internal: bool,
    /// The container's aliases on it.
    pub aliases: Vec<String>,
    /// The container's address, while it runs.
    pub address: Option<Ipv4Addr>,
}

/// A node with its report.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerHost {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub hostname: String,
    /// Whoever may create a container on a manager may create services, too.
    pub is_manager: bool,
    /// Whether it is down for good, so that its containers count as stopped.
    pub is_lost: bool,
    /// Its containers, the oldest first.
    pub containers: Vec<Container>,
}

/// A running container that routes lead to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoutedContainer {
    /// Its name.
    pub name: String,
    /// Id of its node.
    pub node: String,
    /// Its own address, which the proxy of that node uses.
    pub address: Ipv4Addr,
}

/// The id under which a container on a bridge has an address on `ingress`, for other nodes' proxies.
pub fn routed_id(node: &str, endpoint: &str) -> String {
    format!("{ROUTED_PREFIX}{node}-{endpoint}")
}

/// Node and container of a [`routed_id`].
pub fn split_routed_id(id: &str) -> Option<(&str, &str)> {
    id.strip_prefix(ROUTED_PREFIX)?.split_once('-')
}

fn begins(label: &str, start: &str) -> bool {
    label.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start))
}

fn has_any(labels: &Labels, start: &str) -> bool {
    labels.keys().any(|label| begins(label, start))
}

/// Whether a container's labels say anything to the proxy. Those of `compose run` do not: such a
/// container has the labels of its service, and mostly runs another program.
pub fn asks_for_routes(labels: &Labels) -> bool {
    let is = |name: &str, wanted| {
        let mut found = labels.iter().filter(|(label, _)| label.eq_ignore_ascii_case(name));
        found.any(|(_, value)| values::boolean(value) == Ok(wanted))
    };
    !is(ONE_OFF, true) && (has_any(labels, OWN) || has_any(labels, TRAEFIK) && !is(ENABLE, false))
}

/// The labels that routes are made from, of a container's `own` and `all` with those of its image.
///
/// An image alone opens no route. But where the user has asked for one, its labels of that kind count,
/// since they may be guards. Other labels are for constraints, except those in which replicas differ.
pub fn counting_labels(own: &Labels, all: &Labels) -> Labels {
    let asks = asks_for_routes(own);
    let kinds = [OWN, TRAEFIK].map(|start| (start, has_any(own, start)));
    let counts = |label: &str| match kinds.iter().find(|(start, _)| begins(label, start)) {
        Some((_, is_used)) => asks && *is_used,
        None if label.starts_with(COMPOSE) => [PROJECT, SERVICE].contains(&label),
        None => asks && own.contains_key(label),
    };
    all.iter().filter(|(label, _)| counts(label)).map(|(k, v)| (k.clone(), v.clone())).collect()
}

impl Container {
    /// Whether this is its name, or one of its aliases.
    pub fn is_called(&self, host: &str) -> bool {
        let aliases = self.networks.iter().flat_map(|network| &network.aliases);
        aliases.chain([&self.name]).any(|name| name.eq_ignore_ascii_case(host))
    }

    /// The hosts of the URLs in its labels for Traefik.
    pub fn named_hosts(&self) -> impl Iterator<Item = &str> {
        let urls = self.traefik_labels().filter_map(|(_, value)| value.split_once("://"));
        urls.filter_map(|(_, rest)| rest.trim().split([':', '/', '?']).next())
    }

    pub(crate) fn traefik_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels.iter().filter(|(label, _)| begins(label, TRAEFIK))
    }

    pub(crate) fn has_own_labels(&self) -> bool {
        has_any(&self.labels, OWN)
    }
}

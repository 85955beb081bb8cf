//! Network options of a service, from its labels: how its load is balanced, which clients may open
//! connections to it, and what DNS says about its ports.
//!
//! They are labels of the service, not of its containers. So `docker service update --label-add`
//! changes them without replacing a task, and compose files have them under `deploy.labels`.
//!
//! A new option needs a row in the crate `shoal-labels`, a field of [`ServiceOptions`]
//! and an arm of [`ServiceOptions::set`]. The agent passes it on to the load balancer
//! (`control/node/network/src/services.rs`).
mod limited;

pub use limited::Limited;

use crate::{
    ALLOW_CLIENTS, ClientPolicy, DENY_CLIENTS, NetAddresses,
    checks::{Checks, GROUP_VIPS_OPTION, SECOND_VIPS_OPTION},
    docker,
    exits::{EXIT_OPTION, TableExit},
    http::REACHES,
    network_requests::protocol_number,
};
use limited::is_limited;
use serde::{Deserialize, Serialize};
use shoal_labels::CANARY_OF;
pub use shoal_labels::HTTP_PORTS as HTTP_PORTS_LABEL;
use shoal_labels::{
    AFFINITY, AFFINITY_TIMEOUT, ALGORITHM, ALLOW_FROM, ALLOW_TO, CANARY_HEADER, CANARY_WEIGHT,
    DNS_NETWORKS as NETWORKS, DNS_PORTS as PORTS, HTTP_MAX_REQUESTS, HTTP_RETRIES, HTTP_RETRY_ON,
    HTTP_TIMEOUT, POLICY_LIMITED as LIMITED, PREFER, PREFER_LOCAL, RUN_OF, SCALE_MIN, SPILL_AT,
    TRANSPORT, WAIT, WATCH, name,
};
use shoal_labels::{InvalidValue, Watch, parse_flag, parse_integer, parse_time};
use std::{collections::BTreeMap, net::IpAddr};

/// Prefix of the options for balancing.
const BALANCING_PREFIX: &str = "shoal.lb.";
/// Prefix of the options for policy.
const POLICY_PREFIX: &str = "shoal.policy.";
/// Prefix of the options for DNS.
const DNS_PREFIX: &str = "shoal.dns.";

const POLICY_ENTRIES: &str = "at most 64 service names separated by commas, and outside for \
    clients of published ports; a name may be followed by :PORT, methods and paths";

/// Labels that nodes need too. The crate `shoal-routes` checks them.
const FOR_REQUESTS: [&str; 5] =
    [HTTP_PORTS_LABEL, HTTP_RETRIES, HTTP_RETRY_ON, HTTP_TIMEOUT, HTTP_MAX_REQUESTS];

/// Label that `docker stack deploy` gives to the services of a stack. Their names begin with the
/// stack's.
const STACK: &str = "com.docker.stack.namespace";

/// The option with [`ServiceOptions::stack_networks`]. It is no label.
pub const STACK_NETWORKS_OPTION: &str = "stack-networks";

/// Kubernetes' default of `sessionAffinityConfig.clientIP.timeoutSeconds`, seconds.
const DEFAULT_AFFINITY: u32 = 10_800;
/// Open connections or requests at which a near task counts as overloaded.
const DEFAULT_SPILL_AT: u16 = 100;
/// Maximum number of services in one policy.
pub const MAX_ALLOWED_SERVICES: usize = 64;
/// Maximum number of canaries of one service. The nodes' eBPF programs divide its connections into
/// that many shares, and one for the service itself.
pub const MAX_CANARIES: usize = 3;
/// Maximum number of named ports of a service.
const MAX_PORT_NAMES: usize = 64;
/// Maximum length of a stack's name, which is a part of its services' names.
const MAX_STACK_NAME: usize = 63;
/// The former name of [`Algorithm::Hash`]. Stored services may have it.
const MAGLEV: &str = "maglev";
/// Stands for clients of published ports in [`ServiceOptions::allow_from`].
pub const OUTSIDE: &str = "outside";

/// How the backend of a new connection is chosen. The eBPF programs have an enum of their own, with
/// the numbers that are stored in the maps (`ebpf/maps/src/choice.rs`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Algorithm {
    /// The less loaded one of two random backends ("power of two choices").
    #[default]
    LeastOfTwo,
    /// One after the other.
    RoundRobin,
    /// A random one.
    Random,
    /// By a hash of the client's address and ports.
    #[serde(rename = "Maglev", alias = "Hash")]
    Hash,
}

impl Algorithm {
    const ALL: [Algorithm; 4] =
        [Algorithm::LeastOfTwo, Algorithm::RoundRobin, Algorithm::Random, Algorithm::Hash];

    /// Its value in the label.
    pub fn as_str(self) -> &'static str {
        match self {
            Algorithm::LeastOfTwo => "p2c",
            Algorithm::RoundRobin => "round-robin",
            Algorithm::Random => "random",
            Algorithm::Hash => "hash",
        }
    }
}

/// How clients' packets for a published port get from node to node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Transport {
    /// Through the encrypted tunnel.
    #[default]
    Tunnel,
    /// Unencrypted, outside the tunnel. Nodes without `--xdp` and IPv6 underlays use the tunnel.
    Direct,
}

/// A share of another service's connections.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Canary {
    /// Name of the other service.
    pub of: String,
    /// Share of its new connections, per cent.
    pub weight: u8,
    /// It also gets all requests with a header of this name, in lower case, and this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<(String, String)>,
}

/// The name of a service's port, by which clients find its number (RFC 2782).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PortName {
    /// In lower case.
    pub name: String,
    /// IP protocol number: 6 TCP, 17 UDP.
    pub protocol: u8,
    /// Port in the container.
    pub port: u16,
}

impl PortName {
    /// Reads `http=80` or `dns=53/udp`.
    fn parse(text: &str) -> Option<PortName> {
        let (name, port) = text.split_once('=')?;
        let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        // RFC 6335, section 5.1.
        let known = |c: char| c.is_ascii_alphanumeric() || c == '-';
        let is_name = name.len() <= 15
            && name.chars().all(known)
            && name.contains(|c: char| c.is_ascii_alphabetic());
        let protocol = match protocol {
            "tcp" => 6,
            "udp" => 17,
            _ => return None,
        };
        let port = port.parse().ok().filter(|port| *port > 0 && is_name)?;
        Some(PortName { name: name.to_ascii_lowercase(), protocol, port })
    }
}

/// Network options from a service's labels.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceOptions {
    /// How a backend is chosen.
    pub algorithm: Algorithm,
    /// How long a client keeps its backend after its last new connection, seconds. `None`: no
    /// affinity.
    pub affinity: Option<u32>,
    /// Whether tasks on the caller's node are preferred.
    pub prefer_local: bool,
    /// Set if the nearest tasks are preferred: the load of each at which traffic spills over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub near_limit: Option<u16>,
    /// How long a new TCP connection waits for a task to accept it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u8>,
    /// Whether tasks must pass a readiness check. This is set even if this version cannot read the
    /// check, so that unchecked tasks get no traffic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_checked: bool,
    /// Its readiness checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<Box<Checks>>,
    /// The VIPs of its second name, on all its networks. Only nodes have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub second_vips: Vec<NetAddresses>,
    /// Its [VIPs for its group](crate::EndpointState::group_vips). Only nodes have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_vips: Vec<NetAddresses>,
    /// How clients' packets get from node to node.
    pub transport: Transport,
    /// The service whose connections it shares.
    pub canary: Option<Canary>,
    /// Names of services whose tasks may open connections to it, and [`OUTSIDE`]. `None`: every
    /// client that can reach it.
    pub allow_from: Option<Vec<String>>,
    /// Further services that may, at some ports or for some requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limited: Vec<Limited>,
    /// Whether its callers are recorded. The two lists above then do not apply, and are empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub watches_callers: bool,
    /// For a job of `compose run`: the full name of the service for which other policies take it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_of: Option<String>,
    /// Which clients its published ports admit.
    #[serde(skip_serializing_if = "ClientPolicy::is_open")]
    pub clients: ClientPolicy,
    /// Its ports at single addresses. Only nodes have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bound: Vec<crate::BoundPorts>,
    /// The node through which its outbound traffic leaves. Only nodes have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit: Option<Box<TableExit>>,
    /// Names of its ports.
    pub ports: Vec<PortName>,
    /// Names of its networks. Only nodes have them, and only of services with published ports.
    pub networks: Vec<String>,
    /// For a node's HTTP proxy: ids of the networks whose tasks it connects to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reaches: Vec<String>,
    /// Its labels for requests between services, which the proxy reads.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, String>,
    /// Whether it may have no task, and gets one when a request comes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wakes: bool,
    /// Its stack. The names above are looked up there first.
    pub stack: Option<String>,
    /// Ids of its networks that belong to its stack. Only nodes have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stack_networks: Vec<String>,
    /// Whether it was removed, and is in the table only for its stopping tasks. Each node sets this
    /// itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
}

/// Why a label is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OptionError {
    /// The managers use the name for what they tell the nodes.
    #[error("label {label}: no such option; the name is reserved")]
    Reserved {
        /// Its name.
        label: String,
    },
    /// The value is not allowed.
    #[error("label {label}: {value:?} is not allowed; specify {allowed}")]
    Value {
        /// Its name.
        label: &'static str,
        /// The given value.
        value: String,
        /// The allowed values.
        allowed: &'static str,
    },
    /// The value does not have the label's type.
    #[error(transparent)]
    Type(#[from] InvalidValue),
    /// A list of clients is not allowed.
    #[error("label {label}: {reason}")]
    Clients {
        /// Its name.
        label: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The label needs another one that is missing.
    #[error("label {label} has no effect without {missing}: add that, or remove this")]
    Alone {
        /// Its name.
        label: &'static str,
        /// The missing label.
        missing: &'static str,
    },
}

impl ServiceOptions {
    /// Reads the labels of a service.
    ///
    /// # Errors
    ///
    /// With the first label that is refused.
    pub fn parse<'a>(
        labels: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<ServiceOptions, OptionError> {
        let mut options = ServiceOptions::default();
        let labels: BTreeMap<&str, &str> =
            labels.into_iter().map(|(label, value)| (label.as_str(), value.as_str())).collect();
        for (label, value) in &labels {
            if [NETWORKS, LIMITED].contains(label) {
                return Err(OptionError::Reserved { label: (*label).to_owned() });
            }
            options.set(label, value)?;
        }
        options.checks = Checks::parse(&|name| labels.get(name).copied())?.map(Box::new);
        let is_no_canary = options.canary.as_ref().is_none_or(|canary| canary.of.is_empty());
        let alone = [
            (AFFINITY_TIMEOUT, concat!(name!(AFFINITY), "=client-ip"), options.affinity.is_none()),
            (SPILL_AT, concat!(name!(PREFER), "=near"), options.near_limit.is_none()),
            (CANARY_WEIGHT, CANARY_OF, is_no_canary),
            (CANARY_HEADER, CANARY_OF, is_no_canary),
        ];
        for (label, missing, is_missing) in alone {
            if is_missing && labels.contains_key(label) {
                return Err(OptionError::Alone { label, missing });
            }
        }
        Ok(options)
    }

    /// The options of a service that a manager has accepted.
    pub fn of(spec: &docker::ServiceSpec) -> ServiceOptions {
        ServiceOptions::from_accepted_labels(&option_labels(spec.labels.iter().flatten()))
    }

    /// Reads labels that a manager has accepted. Options that this version does not know are
    /// ignored.
    pub fn from_accepted_labels(labels: &BTreeMap<String, String>) -> ServiceOptions {
        let mut options = ServiceOptions::default();
        for (label, value) in labels {
            // Only a manager of a later version accepts labels that fail here.
            let _ = options.set(label, value);
        }
        options.canary = options.canary.filter(|canary| !canary.of.is_empty());
        let networks = labels.get(STACK_NETWORKS_OPTION).into_iter().flat_map(|ids| ids.split(','));
        options.stack_networks = networks.map(str::to_owned).collect();
        let checks = Checks::parse(&|name| labels.get(name).map(String::as_str));
        options.checks = checks.unwrap_or_default().map(Box::new);
        if let Some(json) = labels.get(SECOND_VIPS_OPTION) {
            options.second_vips = serde_json::from_str(json).unwrap_or_default();
        }
        if let Some(json) = labels.get(GROUP_VIPS_OPTION) {
            options.group_vips = serde_json::from_str(json).unwrap_or_default();
        }
        // An exit that cannot be read is none, and then nothing leaves.
        options.exit = labels.get(EXIT_OPTION).and_then(|json| serde_json::from_str(json).ok());
        let bound = labels.get(crate::port_addresses::BOUND_OPTION);
        options.bound = bound.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        options
    }

    /// Sets the option of a label. Call it for the labels in the order of their names: a timeout is
    /// ignored unless its affinity is set already, and a watch ends the policy before it.
    fn set(&mut self, label: &str, value: &str) -> Result<(), OptionError> {
        let refused =
            |label, allowed| OptionError::Value { label, value: value.to_owned(), allowed };
        let not_a_word = |label| OptionError::Type(InvalidValue::new(label, value));
        let word = shoal_labels::word(value);
        match label {
            ALGORITHM => {
                let value = if word == MAGLEV { Algorithm::Hash.as_str() } else { &word };
                let named = Algorithm::ALL.into_iter().find(|one| one.as_str() == value);
                self.algorithm = named.ok_or_else(|| not_a_word(ALGORITHM))?;
            }
            AFFINITY => {
                self.affinity = match word.as_str() {
                    "client-ip" => Some(DEFAULT_AFFINITY),
                    "none" => None,
                    _ => return Err(not_a_word(AFFINITY)),
                }
            }
            AFFINITY_TIMEOUT => {
                let seconds = parse_time(AFFINITY_TIMEOUT, value)?.as_secs();
                self.affinity = self.affinity.and(u32::try_from(seconds).ok());
            }
            PREFER_LOCAL => self.prefer_local = parse_flag(PREFER_LOCAL, value)?,
            PREFER => {
                self.near_limit = match word.as_str() {
                    "near" => Some(DEFAULT_SPILL_AT),
                    "none" => None,
                    _ => return Err(not_a_word(PREFER)),
                }
            }
            SPILL_AT => {
                self.near_limit = self.near_limit.and(Some(parse_integer(SPILL_AT, value)?))
            }
            shoal_labels::CHECK => self.is_checked = true,
            WAIT => self.wait_seconds = u8::try_from(parse_time(WAIT, value)?.as_secs()).ok(),
            TRANSPORT => {
                self.transport = match word.as_str() {
                    "tunnel" => Transport::Tunnel,
                    "direct" => Transport::Direct,
                    _ => return Err(not_a_word(TRANSPORT)),
                }
            }
            CANARY_OF => {
                let name = service_name(value)
                    .filter(|name| *name != OUTSIDE && !name.starts_with(crate::GUEST_PREFIX));
                let name = name.ok_or_else(|| refused(CANARY_OF, "the name of a service"))?;
                self.canary_mut().of = name.to_owned();
            }
            CANARY_WEIGHT => self.canary_mut().weight = parse_integer(CANARY_WEIGHT, value)?,
            // A 0.7.0 leader sends the entries that are more than names apart.
            ALLOW_FROM | LIMITED => {
                let refused = |allowed| refused(ALLOW_FROM, allowed);
                // A policy that cannot be read allows less, not more.
                let names = self.allow_from.get_or_insert_default();
                for entry in value.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
                    if names.len() + self.limited.len() == MAX_ALLOWED_SERVICES {
                        return Err(refused(POLICY_ENTRIES));
                    } else if is_limited(entry) {
                        self.limited.push(Limited::parse(entry).map_err(refused)?);
                    } else {
                        let name = caller_name(entry).ok_or_else(|| refused(POLICY_ENTRIES))?;
                        names.push(name.to_owned());
                    }
                }
            }
            WATCH if Watch::parse(value) == Ok(Watch::All) => {
                (self.watches_callers, self.allow_from, self.limited) = (true, None, Vec::new());
            }
            CANARY_HEADER => {
                let allowed = "a header's name and value, such as X-Canary=yes";
                self.canary_mut().header =
                    Some(header(value).ok_or_else(|| refused(CANARY_HEADER, allowed))?);
            }
            ALLOW_CLIENTS | DENY_CLIENTS => self.clients.set(label, value)?,
            PORTS => {
                let ports = value.split(',').map(str::trim).filter(|port| !port.is_empty());
                let ports: Option<Vec<PortName>> = ports.map(PortName::parse).collect();
                let allowed = "at most 64 port names separated by commas, such as \
                    http=80,dns=53/udp";
                let ports = ports.filter(|ports| ports.len() <= MAX_PORT_NAMES);
                self.ports = ports.ok_or_else(|| refused(PORTS, allowed))?;
            }
            NETWORKS => self.networks = value.split(',').map(str::to_owned).collect(),
            REACHES => self.reaches = value.split(',').map(str::to_owned).collect(),
            SCALE_MIN => self.wakes = parse_integer(SCALE_MIN, value) == Ok(0_u32),
            _ if FOR_REQUESTS.contains(&label) => {
                self.requests.insert(label.to_owned(), value.to_owned());
            }
            RUN_OF => self.run_of = Some(value.to_owned()),
            STACK => self.stack = Some(value.to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn canary_mut(&mut self) -> &mut Canary {
        self.canary.get_or_insert(Canary { of: String::new(), weight: 0, header: None })
    }

    /// The services named in options, each with the option's label.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let allowed = self.allow_from.iter().flatten().filter(|name| *name != OUTSIDE);
        let allowed = allowed.chain(self.limited.iter().map(|entry| &entry.from));
        let of = self.canary.iter().map(|canary| (CANARY_OF, canary.of.as_str()));
        let allowed = allowed.filter(|name| !name.starts_with(crate::GUEST_PREFIX));
        of.chain(allowed.map(|name| (ALLOW_FROM, name.as_str())))
    }

    /// The name under which it is balanced together with other services of its stack.
    pub fn group(&self) -> Option<&str> {
        self.checks.as_ref()?.group.as_deref()
    }

    /// Whether both services are members of one group.
    pub fn is_grouped_with(&self, other: &ServiceOptions) -> bool {
        self.group().is_some() && self.group() == other.group() && self.stack == other.stack
    }

    /// Whether only one of its tasks may get traffic.
    pub fn is_single(&self) -> bool {
        self.checks.as_ref().is_some_and(|checks| checks.is_single)
    }

    /// Whether its policy allows the clients of published ports and routes.
    pub fn admits_outside(&self) -> bool {
        self.allow_from.as_ref().is_none_or(|names| names.iter().any(|name| name == OUTSIDE))
    }

    /// The name of the tasks that pass the second check.
    pub fn second_name(&self) -> Option<&str> {
        Some(&self.checks.as_ref()?.second.as_ref()?.name)
    }

    /// Whether the programs need to know the service of each of its callers.
    pub fn checks_callers(&self) -> bool {
        self.allow_from.is_some() || self.watches_callers
    }

    /// The entries of its policy, as in the label.
    pub fn policy(&self) -> Option<Vec<String>> {
        let limited = self.limited.iter().map(Limited::to_string);
        Some(self.allow_from.as_ref()?.iter().cloned().chain(limited).collect())
    }

    /// Full names for a service named in an option, in order of preference: first within the stack,
    /// as in compose files.
    pub fn candidates(&self, name: &str) -> impl Iterator<Item = String> + use<> {
        let in_stack = self.stack.as_ref().map(|stack| format!("{stack}_{name}"));
        in_stack.into_iter().chain([name.to_owned()])
    }
}

/// Whether a label is an option. A service's destinations concern only the nodes of its tasks, which have
/// all its labels.
fn is_option(label: &str) -> bool {
    [BALANCING_PREFIX, POLICY_PREFIX, DNS_PREFIX].iter().any(|prefix| label.starts_with(prefix))
        && label != ALLOW_TO
        || FOR_REQUESTS.contains(&label)
        || [SCALE_MIN, RUN_OF].contains(&label)
}

/// The stack of a service or network with these labels.
pub fn stack_in<'a>(
    labels: Option<impl IntoIterator<Item = (&'a String, &'a String)>>,
) -> Option<&'a str> {
    labels?.into_iter().find(|(label, _)| *label == STACK).map(|(_, stack)| stack.as_str())
}

/// Whether a service has a label that limits or watches its connections to the outside.
pub fn has_egress_policy(spec: &docker::ServiceSpec) -> bool {
    let is_watched = !matches!(Watch::read(&spec.labels), Ok(None | Some(Watch::Off)));
    is_watched || spec.labels.as_ref().is_some_and(|labels| labels.contains_key(ALLOW_TO))
}

/// The DNS servers in a service's specification that its queries leave the container for.
pub fn own_resolvers(spec: &docker::ServiceSpec) -> impl Iterator<Item = IpAddr> {
    let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
    let servers =
        container.and_then(|container| container.dns_config.as_ref()?.nameservers.as_ref());
    let servers = servers.into_iter().flatten().filter_map(|server| server.parse().ok());
    servers.map(|server: IpAddr| server.to_canonical()).filter(|server| !server.is_loopback())
}

/// The labels of a service that its nodes get: its options, and the stack if there are any.
pub fn option_labels<'a>(
    labels: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> BTreeMap<String, String> {
    let sent = labels.into_iter().filter(|(label, _)| is_option(label) || *label == STACK);
    let sent: BTreeMap<String, String> = sent.map(|(k, v)| (k.clone(), v.clone())).collect();
    if sent.keys().any(|label| is_option(label)) { sent } else { BTreeMap::new() }
}

/// The options of a service as its nodes get them: those of its labels, with the names that its
/// published ports have in the specification, and the names of these networks.
pub fn node_options(spec: &docker::ServiceSpec, networks: &[&str]) -> BTreeMap<String, String> {
    let mut options = option_labels(spec.labels.iter().flatten());
    // A task finds the names of its own stack first. Nodes repeat the stack for each of these
    // names, so a label that is too long for a stack counts as none.
    match stack_in(spec.labels.as_ref()).filter(|stack| stack.len() <= MAX_STACK_NAME) {
        Some(stack) => options.insert(STACK.to_owned(), stack.to_owned()),
        None => options.remove(STACK),
    };
    let ports = spec.endpoint_spec.as_ref().and_then(|endpoint| endpoint.ports.as_deref());
    let named = ports.unwrap_or_default().iter().filter_map(|port| {
        let protocol = match protocol_number(port.protocol) {
            6 => "tcp",
            17 => "udp",
            _ => return None,
        };
        let text = format!("{}={}/{protocol}", port.name.as_deref()?, port.target_port?);
        PortName::parse(&text).map(|_| text)
    });
    let labelled = options.remove(PORTS).unwrap_or_default();
    let labelled = labelled.split(',').filter(|port| !port.trim().is_empty()).map(str::to_owned);
    // Nodes refuse a longer list.
    let ports: Vec<String> = labelled.chain(named).take(MAX_PORT_NAMES).collect();
    for (option, values) in [(PORTS, ports.join(",")), (NETWORKS, networks.join(","))] {
        if !values.is_empty() {
            options.insert(option.to_owned(), values);
        }
    }
    options
}

/// The text, if it is a valid name of a service. In a stack it may have dots, but is no address.
fn service_name(text: &str) -> Option<&str> {
    let is_name = text.len() <= 63 && text.split('.').all(|label| dns_label(label).is_some());
    (is_name && text.parse::<IpAddr>().is_err()).then_some(text)
}

/// The text, if it is a valid name without dots.
pub(crate) fn dns_label(text: &str) -> Option<&str> {
    let known = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    (!text.is_empty() && text.len() <= 63 && text.chars().all(known)).then_some(text)
}

/// The name of a service or of a guest.
fn caller_name(text: &str) -> Option<&str> {
    match text.strip_prefix(crate::GUEST_PREFIX) {
        Some(guest) => dns_label(guest).and(Some(text)),
        None => service_name(text),
    }
}

/// Reads `NAME=VALUE` or `NAME: VALUE`.
fn header(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once([':', '='])?;
    let (name, value) = (name.trim(), value.trim());
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let is_value = !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic() || c == ' ');
    (is_name && is_value).then(|| (name.to_ascii_lowercase(), value.to_owned()))
}

#[cfg(test)]
mod tests;

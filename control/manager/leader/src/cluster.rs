//! Creates the objects of a new cluster, with Docker's defaults, and checks changes of its
//! specification.
use crate::{api::root, ca::authority, clock, error::invalid, manager::ManagerConfig};
use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_decisions::{RequiredCa, RootRefusal, allocate_subnet, calls::locks};
use shoal_identity::{
    Identity, JoinToken, NODE_VALIDITY, NodeCertificate, NodeKey, RootCa, RootCertificate, id,
};
use shoal_model::{
    Availability, Change, Cluster, ControlError, ErrorKind, HostNetworks, JoinTokens, Meta,
    Network, Node, NodeDescription, NodeState, NodeStatus, Object, Role, State, docker,
};
use shoal_store::UnlockKey;
use std::{collections::BTreeMap, net::Ipv6Addr, time::Duration};
use tokio::time::timeout;

/// Default UDP port of the overlay: WireGuard's.
const DATA_PATH_PORT: u16 = 51_820;

/// Default prefix length of a network's subnet (Docker's).
const SUBNET_SIZE: u8 = 24;

/// Prefix lengths a network's subnet may have.
const SUBNET_SIZES: std::ops::RangeInclusive<u8> = 16..=29;

/// Default pool of subnets (Docker's).
const ADDRESS_POOL: &str = "10.0.0.0/8";

/// Docker's default ticks of Raft. They are only shown.
const ELECTION_TICK: i64 = 10;
const HEARTBEAT_TICK: i64 = 1;

/// The request for a new cluster.
#[derive(Clone, Debug, Default)]
pub struct InitRequest {
    /// Docker's request. The resolved addresses to listen on and to advertise are in
    /// [`ManagerConfig`].
    pub request: docker::SwarmInitRequest,
    /// Whether the first node gets tasks.
    pub availability: Availability,
    /// What its host reaches. The ingress network is made before the node reports that.
    pub host_networks: HostNetworks,
}

/// A cluster that is not in a store yet.
pub(crate) struct NewCluster {
    pub(crate) certificate: NodeCertificate,
    pub(crate) changes: Vec<Change>,
}

/// The root CA of a new cluster, and the certificate of its first manager.
pub(crate) struct FirstCertificate {
    root: RootCertificate,
    /// The root's key, PEM. Empty if only an external CA has it.
    root_key: String,
    certificate: NodeCertificate,
}

impl FirstCertificate {
    /// Signs with this root, whose key the cluster keeps.
    fn signed_by(
        root: &RootCa,
        spec: &docker::SwarmSpec,
    ) -> Result<FirstCertificate, crate::ManagerError> {
        let (now, key) = (clock::now(), NodeKey::create()?);
        let Identity { node_id, role, cluster_id } = first_manager();
        let lifetime = node_validity(spec);
        let csr = key.csr_pem()?;
        let pem = root.sign_node(&csr, &node_id, role, &cluster_id, now, lifetime)?;
        let certificate = NodeCertificate::new(key, &pem, root.certificate().clone())?;
        let root_key = root.key_pem().to_string();
        Ok(FirstCertificate { root: root.certificate().clone(), root_key, certificate })
    }

    /// Signs with the root in the specification, or through the external CA that it names, or with
    /// a new root if it has neither. The root has to meet the same conditions as one to which a
    /// cluster rotates.
    pub(crate) async fn of(
        spec: &docker::SwarmSpec,
    ) -> Result<FirstCertificate, crate::ManagerError> {
        check_name(spec).map_err(refused)?;
        root::check_protocols(spec)?;
        check_expiry(spec)?;
        check_ticks(spec)?;
        let externals = authority::externals(spec);
        let (certificate, key) = root::root_pems(spec);
        let requested = match (certificate, externals.first()) {
            (Some(pem), _) => root::requested_root(pem, key)?,
            (None, _) if key.is_some() => return Err(invalid(RootRefusal::KeyAlone).into()),
            (None, None) => {
                return FirstCertificate::signed_by(&RootCa::create(clock::now())?, spec);
            }
            (None, Some(first)) => {
                let pem = first.ca_cert.as_deref().filter(|pem| !pem.is_empty()).ok_or_else(|| {
                    refused(
                        "an external CA of a new swarm needs its root certificate, which becomes the \
                         swarm's: add cacert=FILE to --external-ca",
                    )
                })?;
                root::requested_root(pem, None)?
            }
        };
        let urls = authority::urls(externals, &requested.root, &requested.root)?;
        match &requested.ca {
            // As in `Authority`: configured external CAs sign even if the cluster has the key.
            Some(ca) if urls.is_empty() => return FirstCertificate::signed_by(ca, spec),
            None if urls.is_empty() => {
                return Err(root::unreachable(RequiredCa::Desired, &[]).into());
            }
            _ => {}
        }
        let key = NodeKey::create()?;
        let csr = key.csr_pem()?;
        // The external CA gets no client certificate, as there is none yet.
        let (node, trusted) = (first_manager(), [requested.root.clone()]);
        let signed =
            authority::sign_externally(&urls, &requested.root, &trusted, &csr, &node, None);
        let pem = timeout(authority::SIGN_TIMEOUT, signed).await.unwrap_or_else(|_| {
            let text = format!("no external CA has signed within {:?}", authority::SIGN_TIMEOUT);
            Err(ControlError::new(ErrorKind::Unavailable, text))
        })?;
        let certificate = NodeCertificate::new(key, &pem, requested.root.clone())?;
        Ok(FirstCertificate { root_key: requested.key(), root: requested.root, certificate })
    }
}

/// A new identity for the first manager of a new cluster.
fn first_manager() -> Identity {
    Identity { node_id: id::new(), role: Role::Manager, cluster_id: id::new() }
}

/// [`create_with`] with a new root.
#[cfg(test)]
pub(crate) fn create(
    config: &ManagerConfig,
    request: InitRequest,
) -> Result<NewCluster, crate::ManagerError> {
    let spec = request.request.spec.clone().unwrap_or_default();
    let first = FirstCertificate::signed_by(&RootCa::create(clock::now())?, &spec)?;
    create_with(config, request, first)
}

/// Creates the join tokens and the first objects.
pub(crate) fn create_with(
    config: &ManagerConfig,
    request: InitRequest,
    first: FirstCertificate,
) -> Result<NewCluster, crate::ManagerError> {
    let FirstCertificate { root, root_key, certificate } = first;
    let InitRequest { request, availability, host_networks } = request;
    let (address_pools, subnet_size) = pools(&request)?;
    let data_path_port = data_path_port(request.data_path_port)?;
    let mut spec = filled(request.spec.unwrap_or_default());
    root::remove_pems(&mut spec);
    let Identity { node_id, cluster_id, .. } = certificate.identity().clone();
    let unlock_key = locks(&spec).then(|| UnlockKey::random().reveal().to_string());
    let cluster = Cluster {
        id: cluster_id,
        meta: Meta::default(),
        spec,
        root_certificate: root.pem().to_owned(),
        root_key,
        join_tokens: JoinTokens {
            worker: JoinToken::new(root.digest()).render().to_string(),
            manager: JoinToken::new(root.digest()).render().to_string(),
        },
        address_pools,
        subnet_size,
        ipv6_pool: unique_local_pool(),
        data_path_port,
        removed_nodes: BTreeMap::new(),
        stranded_volumes: Vec::new(),
        unlock_key,
        root_rotation: None,
    };
    let node = Node {
        role: Role::Manager,
        availability,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            addr: config.advertise.ip().to_string(),
        },
        manager_addr: Some(config.advertise.to_string()),
        ..Node::new(node_id, NodeState::Unknown)
    };
    let description = Some(NodeDescription { host_networks, ..NodeDescription::default() });
    let ingress = ingress(&cluster, Node { description, ..node.clone() })?;
    let objects = [
        Object::Cluster(Box::new(cluster)),
        Object::Network(Box::new(ingress)),
        Object::Node(Box::new(node)),
    ];
    Ok(NewCluster { certificate, changes: objects.into_iter().map(Change::Put).collect() })
}

fn refused(text: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::InvalidArgument, text.to_string())
}

fn pools(request: &docker::SwarmInitRequest) -> Result<(Vec<Ipv4Network>, u8), ControlError> {
    let size = match request.subnet_size {
        None | Some(0) => SUBNET_SIZE,
        Some(size) => {
            u8::try_from(size).ok().filter(|size| SUBNET_SIZES.contains(size)).ok_or_else(|| {
                refused(format!("subnet size is out of range: {size}; choose 16 to 29"))
            })?
        }
    };
    let default = vec![ADDRESS_POOL.to_owned()];
    let texts = request.default_addr_pool.clone().filter(|p| !p.is_empty()).unwrap_or(default);
    let mut pools: Vec<Ipv4Network> = Vec::new();
    for text in texts {
        let pool: Ipv4Network = text.parse().map_err(|_| {
            refused(format!("invalid CIDR address: {text}; write it like 10.0.0.0/8"))
        })?;
        let pool = Ipv4Network::new(pool.network(), pool.prefix()).unwrap_or(pool);
        if pool.prefix() > size || pool.prefix() < 8 {
            return Err(refused(format!(
                "address pool {text} must have a prefix of 8 to {size}, the subnet size"
            )));
        }
        if let Some(other) = pools.iter().find(|other| other.overlaps(pool)) {
            return Err(refused(format!("address pools {other} and {pool} overlap")));
        }
        pools.push(pool);
    }
    Ok((pools, size))
}

fn data_path_port(asked: Option<u32>) -> Result<u16, ControlError> {
    match asked {
        None | Some(0) => Ok(DATA_PATH_PORT),
        Some(port) => u16::try_from(port).ok().filter(|port| *port >= 1_024).ok_or_else(|| {
            refused(format!("data path port {port} is out of range: choose 1024 to 65535"))
        }),
    }
}

/// A random /48 of the unique local addresses (RFC 4193, 3.2).
fn unique_local_pool() -> Ipv6Network {
    let global_id: [u8; 5] = rand::random();
    let mut bytes = [0; 16];
    bytes[0] = 0xfd;
    bytes[1..6].copy_from_slice(&global_id);
    Ipv6Network::new(Ipv6Addr::from(bytes), 48).expect("48 is a prefix length of IPv6")
}

fn ingress(cluster: &Cluster, first: Node) -> Result<Network, ControlError> {
    let spec = docker::NetworkCreateRequest {
        name: "ingress".to_owned(),
        driver: Some("overlay".to_owned()),
        scope: Some("swarm".to_owned()),
        ingress: Some(true),
        // Published ports answer over IPv6, too.
        enable_ipv6: Some(true),
        ..Default::default()
    };
    let mut state = State::default();
    state.cluster = Some(cluster.clone());
    state.nodes.insert(first.id.clone(), first);
    let (subnet, subnet6) = allocate_subnet(&state, &spec).map_err(refused)?;
    let meta = Meta::default();
    Ok(Network { id: id::new(), meta, spec, ingress: true, subnet, subnet6 })
}

/// The cluster's specification with Docker's defaults for absent fields.
fn filled(mut spec: docker::SwarmSpec) -> docker::SwarmSpec {
    let name = spec.name.get_or_insert_default();
    if name.is_empty() {
        *name = "default".to_owned();
    }
    spec.labels.get_or_insert_default();
    let orchestration = spec.orchestration.get_or_insert_default();
    orchestration.task_history_retention_limit.get_or_insert(5);
    let raft = spec.raft.get_or_insert_default();
    let positive = |value: &mut Option<u64>, default: u64| {
        *value = Some(value.filter(|v| *v > 0).unwrap_or(default));
    };
    positive(&mut raft.snapshot_interval, 10_000);
    positive(&mut raft.log_entries_for_slow_followers, 500);
    raft.keep_old_snapshots.get_or_insert(0);
    raft.election_tick = Some(raft.election_tick.filter(|t| *t > 0).unwrap_or(ELECTION_TICK));
    raft.heartbeat_tick = Some(raft.heartbeat_tick.filter(|t| *t > 0).unwrap_or(HEARTBEAT_TICK));
    let dispatcher = spec.dispatcher.get_or_insert_default();
    let period = dispatcher.heartbeat_period.filter(|p| *p > 0);
    dispatcher.heartbeat_period = Some(period.unwrap_or(5_000_000_000));
    let ca = spec.ca_config.get_or_insert_default();
    let expiry = ca.node_cert_expiry.filter(|e| *e > 0);
    let default = i64::try_from(NODE_VALIDITY.as_nanos()).unwrap_or(i64::MAX);
    ca.node_cert_expiry = Some(expiry.unwrap_or(default));
    spec.task_defaults.get_or_insert_default();
    spec.encryption_config.get_or_insert_default().auto_lock_managers.get_or_insert(false);
    spec
}

/// Checks the new specification of an update and adds defaults; `present` is the one it replaces.
pub(crate) fn updated(
    present: &docker::SwarmSpec,
    asked: docker::SwarmSpec,
) -> Result<docker::SwarmSpec, ControlError> {
    if asked.name != present.name {
        check_name(&asked).map_err(invalid)?;
    }
    if asked.dispatcher.as_ref().and_then(|d| d.heartbeat_period).is_some_and(|p| p < 0) {
        return Err(invalid("heartbeat time period cannot be a negative duration"));
    }
    check_expiry(&asked)?;
    let asked = filled(asked);
    let ticks = |spec: &docker::SwarmSpec| {
        spec.raft.as_ref().map(|r| (r.election_tick, r.heartbeat_tick, r.keep_old_snapshots))
    };
    if ticks(present) != ticks(&asked) {
        return Err(invalid(
            "Raft.ElectionTick, Raft.HeartbeatTick and Raft.KeepOldSnapshots cannot be changed in this version",
        ));
    }
    Ok(asked)
}

/// Refuses ticks other than Docker's defaults, since they would have no effect.
fn check_ticks(spec: &docker::SwarmSpec) -> Result<(), ControlError> {
    let raft = filled(spec.clone()).raft.unwrap_or_default();
    match (raft.election_tick, raft.heartbeat_tick) {
        (Some(ELECTION_TICK), Some(HEARTBEAT_TICK)) => Ok(()),
        _ => Err(invalid(
            "Raft.ElectionTick and Raft.HeartbeatTick are not supported: the timeouts of elections follow \
             the measured round trip between the managers; leave both out",
        )),
    }
}

/// Every swarm is named `default`. The error has Docker's text.
fn check_name(spec: &docker::SwarmSpec) -> Result<(), &'static str> {
    match spec.name.as_deref() {
        None | Some("" | "default") => Ok(()),
        Some(_) => Err("swarm spec must be named \"default\""),
    }
}

/// Refuses a validity so short that certificates would expire before nodes can renew them. The
/// error has Docker's text.
fn check_expiry(spec: &docker::SwarmSpec) -> Result<(), ControlError> {
    let expiry = spec.ca_config.as_ref().and_then(|c| c.node_cert_expiry).unwrap_or(0);
    let hour = 3_600_000_000_000;
    match expiry != 0 && expiry < hour {
        true => Err(invalid("minimum certificate expiry time is: 1h0m0s")),
        false => Ok(()),
    }
}

/// How long a node's certificate is valid.
pub(crate) fn node_validity(spec: &docker::SwarmSpec) -> Duration {
    let asked = spec.ca_config.as_ref().and_then(|c| c.node_cert_expiry);
    let asked = asked.and_then(|ns| u64::try_from(ns).ok()).filter(|ns| *ns > 0);
    asked.map_or(NODE_VALIDITY, Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn a_new_cluster_refuses_ticks_that_would_have_no_effect() {
        let create = async |raft| {
            let spec = serde_json::from_value(json!({ "Raft": raft })).unwrap();
            FirstCertificate::of(&spec).await.err().map(|error| crate::error::chain(&error))
        };
        for raft in [json!({ "ElectionTick": 30 }), json!({ "HeartbeatTick": 3 })] {
            assert!(create(raft).await.unwrap().contains("follow the measured round trip"));
        }
        for raft in
            [json!({ "ElectionTick": 10, "HeartbeatTick": 1 }), json!({ "ElectionTick": 0 })]
        {
            assert_eq!(create(raft).await, None);
        }
    }
}

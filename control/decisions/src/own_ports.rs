//! The ports by which nodes talk to each other. A published port gets its packets before any socket
//! of the host does, so a service with one of these would cut the nodes off.
use shoal_model::{Node, PortKey, State};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

/// IP protocol numbers.
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

/// The overlay's UDP port and the control port, as the nodes have them.
pub(crate) struct OwnPorts(BTreeMap<PortKey, OwnPort>);

/// A port that the cluster uses itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnPort {
    pub(crate) key: PortKey,
    /// Host name of a node that uses it. `None`: all do.
    pub(crate) node: Option<String>,
}

impl OwnPorts {
    /// Reads all nodes once.
    pub(crate) fn of(state: &State) -> OwnPorts {
        let mut users: BTreeMap<PortKey, (&Node, usize)> = BTreeMap::new();
        // Nodes that have just joined have not reported their ports.
        let mut reporting: BTreeMap<u8, usize> = BTreeMap::new();
        for node in state.nodes.values() {
            let ports = of_node(node);
            for protocol in [TCP, UDP].into_iter().filter(|p| ports.iter().any(|key| key.0 == *p)) {
                *reporting.entry(protocol).or_default() += 1;
            }
            for key in ports {
                users.entry(key).or_insert((node, 0)).1 += 1;
            }
        }
        let own = users.into_iter().map(|(key, (node, count))| {
            let some = reporting.get(&key.0) != Some(&count);
            OwnPort { key, node: some.then(|| node.hostname().to_owned()) }
        });
        let data_path = state.cluster.iter().map(|cluster| (UDP, cluster.data_path_port));
        let all = own.chain(data_path.map(|key| OwnPort { key, node: None }));
        OwnPorts(all.filter(|own| own.key.1 != 0).map(|own| (own.key, own)).collect())
    }

    pub(crate) fn get(&self, key: PortKey) -> Option<&OwnPort> {
        self.0.get(&key)
    }

    /// The port, if every node uses it. Then no service has it. A port of only some nodes stays
    /// with a service that had it first: otherwise any node could take a service's port by joining.
    pub(crate) fn everywhere(&self, key: PortKey) -> Option<&OwnPort> {
        self.get(key).filter(|own| own.node.is_none())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &OwnPort> {
        self.0.values()
    }
}

fn of_node(node: &Node) -> BTreeSet<PortKey> {
    let description = node.description.as_ref();
    let of_manager = node.manager_addr.as_ref().and_then(|addr| addr.parse::<SocketAddr>().ok());
    let advertised = description.and_then(|d| d.control_addr).into_iter().chain(of_manager);
    let control = advertised.map(|addr| addr.port()).chain(description.and_then(|d| d.listen_port));
    let overlay = node.overlay.endpoint.map(|endpoint| (UDP, endpoint.port()));
    control.map(|port| (TCP, port)).chain(overlay).collect()
}

impl OwnPort {
    /// What to do about it.
    pub(crate) fn remedy(&self) -> &'static str {
        match self.key.0 {
            UDP => {
                "publish another port in its place, or leave it out of the range (a new cluster can \
                 use another one, by `swarm init --data-path-port`)"
            }
            _ => {
                "publish another port in its place, or leave it out of the range (a node can join \
                 with another one, by `--listen-addr`)"
            }
        }
    }
}

/// `port 2377/tcp is the cluster's control port on node a`.
impl fmt::Display for OwnPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key {
            (UDP, port) => write!(f, "port {port}/udp is the cluster's data path port")?,
            (_, port) => write!(f, "port {port}/tcp is the cluster's control port")?,
        }
        self.node.iter().try_for_each(|node| write!(f, " on node {node}"))
    }
}

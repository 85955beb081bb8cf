//! Keeps a node's table equal to its rows. Only services and peers with changed rows are built again.
use super::{MemberRow, PeerRow, Row, RowKey};
use crate::{NetAddresses, NodeTable, ServiceOptions, TablePeer, TableService, TableTask};
use ipnetwork::IpNetwork;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
    sync::Arc,
};

type ByKey = BTreeMap<Arc<RowKey>, Arc<Row>>;

/// Tell it of each row that comes or goes, then call `update`.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct TableBuilder {
    pub(super) table: NodeTable,
    services: Groups,
    peers: Groups,
}

/// The rows of each service, or of each node.
#[derive(Clone, PartialEq, Debug, Default)]
struct Groups {
    rows: BTreeMap<String, ByKey>,
    changed: BTreeSet<String>,
}

impl Groups {
    fn change(&mut self, id: &str, change: &impl Fn(&mut ByKey)) {
        let rows = self.rows.entry(id.to_owned()).or_default();
        change(rows);
        if rows.is_empty() {
            self.rows.remove(id);
        }
        self.changed.insert(id.to_owned());
    }

    /// Those of the service or node itself come before those of its tasks.
    fn rows(&self, id: &str) -> Vec<&Row> {
        self.rows.get(id).into_iter().flatten().map(|(_, row)| &**row).collect()
    }
}

impl TableBuilder {
    pub(super) fn add(&mut self, key: &Arc<RowKey>, row: &Arc<Row>) {
        self.change(row, |rows| drop(rows.insert(Arc::clone(key), Arc::clone(row))));
        if let Row::Network(network) = &**row {
            self.table.networks.set(&network.id, Some(network.clone()));
        }
    }

    pub(super) fn remove(&mut self, key: &RowKey, row: &Row) {
        self.change(row, |rows| drop(rows.remove(key)));
        if let Row::Network(network) = row {
            self.table.networks.set(&network.id, None);
        }
    }

    fn change(&mut self, row: &Row, change: impl Fn(&mut ByKey)) {
        match row {
            Row::Peer(peer) => self.peers.change(&peer.node_id, &change),
            Row::Service(service) => self.services.change(&service.id, &change),
            Row::Member(task) => {
                self.services.change(&task.service_id, &change);
                self.peers.change(&task.node_id, &change);
            }
            Row::Network(network) if !network.is_node_local() => {}
            Row::Node { .. } | Row::Network(_) => {
                self.peers.changed.extend(self.peers.rows.keys().cloned());
            }
            Row::Task(_) | Row::Dependency(_) => {}
        }
    }

    pub(super) fn update(&mut self, all: &ByKey) {
        let table = &mut self.table;
        if let Some(Row::Node { overlay, data_path_port, no_relay }) =
            all.get(&RowKey::Node).map(|row| &**row)
        {
            table.overlay = *overlay;
            table.data_path_port = *data_path_port;
            table.no_relay = *no_relay;
        } else {
            table.overlay = None;
            table.data_path_port = 0;
            table.no_relay = false;
        }
        for id in mem::take(&mut self.services.changed) {
            table.services.set(&id, service(&self.services.rows(&id)));
        }
        let node_local = table.networks.iter().filter(|network| network.is_node_local());
        let node_local = node_local.map(|network| network.id.as_str()).collect();
        for id in mem::take(&mut self.peers.changed) {
            let peer = peer(&self.peers.rows(&id), table, &node_local);
            table.peers.set(&id, peer);
        }
    }
}

/// The rows of tasks, by task and then by network.
fn members<'a>(rows: &[&'a Row]) -> Vec<&'a MemberRow> {
    let member = |row: &&'a Row| if let Row::Member(row) = row { Some(row) } else { None };
    let mut members: Vec<&MemberRow> = rows.iter().filter_map(member).collect();
    members.sort_by_key(|row| &row.id);
    members
}

/// Of a removed service only the peers' addresses are left, for answers from its tasks.
fn service(rows: &[&Row]) -> Option<TableService> {
    let Row::Service(first) = rows.first()? else { return None };
    let vip = |row: &&Row| if let Row::Service(row) = row { row.vip.clone() } else { None };
    let task = |rows: &[&MemberRow]| TableTask {
        id: rows[0].id.clone(),
        name: rows[0].name.clone(),
        host_names: rows[0].host_names.clone(),
        slot: rows[0].slot,
        node_id: rows[0].node_id.clone(),
        serving: rows[0].serving,
        ended: rows[0].ended,
        admission: Default::default(),
        networks: rows.iter().map(|row| row.at.clone()).collect(),
    };
    Some(TableService {
        id: first.id.clone(),
        name: first.name.clone(),
        vips: rows.iter().filter_map(vip).collect(),
        ports: first.ports.clone(),
        options: ServiceOptions::from_accepted_labels(&first.options),
        tasks: members(rows).chunk_by(|a, b| a.id == b.id).map(task).collect(),
    })
}

/// The node itself is none.
fn peer(rows: &[&Row], table: &NodeTable, node_local: &BTreeSet<&str>) -> Option<TablePeer> {
    let Row::Peer(first) = rows.first()? else { return None };
    let mut peer = (Some(first.overlay) != table.overlay).then(|| of_peer(first))?;
    let by_tunnel = |at: &&NetAddresses| !node_local.contains(at.network_id.as_str());
    let addresses = members(rows).into_iter().map(|row| &row.at);
    peer.allowed_ips.extend(addresses.filter(by_tunnel).flat_map(sources));
    Some(peer)
}

fn of_peer(peer: &PeerRow) -> TablePeer {
    TablePeer {
        node_id: peer.node_id.clone(),
        hostname: peer.hostname.clone(),
        public_key: peer.public_key.clone(),
        endpoint: peer.endpoint,
        overlay: peer.overlay,
        accepts_aes: peer.accepts_aes,
        drain_addr: peer.drain_addr,
        other_endpoints: peer.other_endpoints.clone(),
        control_port: peer.control_port,
        no_relay: peer.no_relay,
        allowed_ips: vec![IpNetwork::from(IpAddr::from(peer.overlay))],
    }
}

/// Addresses of a task, as allowed IPs of its node.
fn sources(at: &NetAddresses) -> impl Iterator<Item = IpNetwork> + use<> {
    let v4 = IpNetwork::from(IpAddr::from(at.v4));
    std::iter::once(v4).chain(at.v6.map(|v6| IpNetwork::from(IpAddr::from(v6))))
}

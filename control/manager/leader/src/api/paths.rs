//! The paths between the nodes.
use crate::{Manager, leader::Term, sessions::paths::ProbePace};
use futures_util::future::join_all;
use shoal_common::boxed;
use shoal_decisions::NODE_LEFT;
use shoal_identity::node_config;
use shoal_model::{ControlError, Node, NodeState, Overlay};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};
use tokio::{sync::Semaphore, time::timeout};

impl Manager {
    /// Makes all nodes probe their paths to the other nodes, some at a time. Returns the results
    /// by node id. For a node that cannot report, [`Overlay::error`] has the reason. Nodes that have
    /// left the cluster are left out, and so are the paths to them.
    #[boxed]
    pub async fn probe_paths(&self) -> Result<BTreeMap<String, Overlay>, ControlError> {
        let term = &*self.term()?;
        let (nodes, left) = self.store().read(|state| {
            let (mut nodes, mut left) = (Vec::new(), BTreeSet::new());
            for node in state.nodes.values() {
                match node.status.state == NodeState::Down && node.status.message == NODE_LEFT {
                    true => left.extend(node.overlay.public_key.clone()),
                    false => {
                        let addr = node.description.as_ref().and_then(|d| d.control_addr);
                        nodes.push((node.id.clone(), hostname(node), addr));
                    }
                }
            }
            (nodes, left)
        });
        let pace = &ProbePace::for_nodes(nodes.len());
        let turns = &Semaphore::new(pace.nodes_at_once);
        let reports = nodes.into_iter().map(|(id, node, addr)| async move {
            let _turn = turns.acquire().await;
            let report = self.path_report(term, &id, addr, pace.node_timeout).await;
            let failed = |error| Overlay { node, error, ..Overlay::default() };
            (id, report.unwrap_or_else(failed))
        });
        let mut reports: BTreeMap<String, Overlay> = join_all(reports).await.into_iter().collect();
        for report in reports.values_mut() {
            report.peers.retain(|peer| !left.contains(&peer.public_key));
        }
        blame_overloaded_peers(&mut reports);
        Ok(reports)
    }

    /// A node is asked in its session, because a firewall or NAT may keep managers from connecting
    /// to it. One without a session may still be reached at `addr`, its control port.
    async fn path_report(
        &self,
        term: &Term,
        node: &str,
        addr: Option<SocketAddr>,
        limit: Duration,
    ) -> Result<Overlay, String> {
        if let Some(session) = term.sessions.get(node) {
            return term.path_reports.request(node, &session, limit).await;
        }
        let unavailable = format!("node {node} is not available");
        let Some(addr) = addr else { return Err(unavailable) };
        let call = async {
            let tls = node_config(&self.certificate(), node)?;
            shoal_node_server::probe_paths(addr, tls).await
        };
        match timeout(limit, call).await {
            Ok(report) => report.map_err(|error| format!("{unavailable}: {error}")),
            Err(_) => Err(unavailable),
        }
    }
}

/// A node does not know that its peer is overloaded, and would blame a firewall.
fn blame_overloaded_peers(reports: &mut BTreeMap<String, Overlay>) {
    let overloaded = reports.values().filter(|report| report.overloaded);
    let overloaded = BTreeSet::from_iter(overloaded.map(|report| report.public_key.clone()));
    for report in reports.values_mut() {
        for peer in report.peers.iter_mut().filter(|peer| overloaded.contains(&peer.public_key)) {
            let name = peer.node.clone();
            peer.blame_overload(&name, report.mtu);
        }
    }
}

fn hostname(node: &Node) -> String {
    node.description.as_ref().map_or_else(|| node.id.clone(), |d| d.hostname.clone())
}

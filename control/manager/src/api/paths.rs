//! The paths between the nodes.
use crate::{Manager, leader::Term};
use futures_util::future::join_all;
use shoal_cores::NODE_LEFT;
use shoal_model::{ControlError, Node, NodeState, Overlay};
use std::collections::{BTreeMap, BTreeSet};

impl Manager {
    /// Makes all nodes probe their paths to the other nodes, at the same time. Returns the results
    /// by node id. For a node that cannot report, [`Overlay::error`] has the reason. Nodes that have
    /// left the cluster are left out, and so are the paths to them.
    pub async fn probe_paths(&self) -> Result<BTreeMap<String, Overlay>, ControlError> {
        let term = &*self.term()?;
        let (nodes, left) = self.store().read(|state| {
            let (mut nodes, mut left) = (Vec::new(), BTreeSet::new());
            for node in state.nodes.values() {
                match node.status.state == NodeState::Down && node.status.message == NODE_LEFT {
                    true => left.extend(node.overlay.public_key.clone()),
                    false => nodes.push((node.id.clone(), hostname(node))),
                }
            }
            (nodes, left)
        });
        let reports = nodes.into_iter().map(|(id, node)| async move {
            let report = report(term, &id).await;
            let failed = |error| Overlay { node, error, ..Overlay::default() };
            (id, report.unwrap_or_else(failed))
        });
        let mut reports: BTreeMap<String, Overlay> = join_all(reports).await.into_iter().collect();
        for report in reports.values_mut() {
            report.peers.retain(|peer| !left.contains(&peer.public_key));
        }
        Ok(reports)
    }
}

async fn report(term: &Term, node: &str) -> Result<Overlay, String> {
    let Some(session) = term.sessions.get(node) else {
        return Err(format!("node {node} is not available"));
    };
    term.path_reports.request(node, &session).await
}

fn hostname(node: &Node) -> String {
    node.description.as_ref().map_or_else(|| node.id.clone(), |d| d.hostname.clone())
}

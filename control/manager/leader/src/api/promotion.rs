//! Rejects the promotion of a worker that could not take part in Raft, which uses no call-backs.
use crate::{Manager, error::refuse};
use shoal_identity::{connect_to_node, node_config};
use shoal_model::{ControlError, ErrorKind, Node, NodeState, Role, State};
use std::net::SocketAddr;

impl Manager {
    /// A node that is offline passes. It gets no vote before the leader has connected to it.
    pub(super) async fn check_reachable_as_manager(&self, id: &str) -> Result<(), ControlError> {
        let node = self.store().read(|state| state.nodes.get(id).cloned());
        let Some(node) = node.filter(|node| node.role == Role::Worker) else { return Ok(()) };
        self.store().read(|state| check_families(state, &node))?;
        let addr = addresses(&node).next().filter(|_| node.status.state == NodeState::Ready);
        let Some(addr) = addr else { return Ok(()) };
        let tls = node_config(&self.certificate(), id);
        let tls = tls.map_err(|error| refuse(ErrorKind::Unknown, error))?;
        if connect_to_node(addr.into(), tls.clone()).await.is_ok() {
            return Ok(());
        }
        if connect_to_node(self.0.dialer.node(id, addr), tls.clone()).await.is_err() {
            tracing::debug!(node = id, "promoting a node that does not respond");
            return Ok(());
        }
        // The first attempt may have failed only because a demoted node was reopening its port.
        let Err(error) = connect_to_node(addr.into(), tls).await else { return Ok(()) };
        let text = format!(
            "node {} cannot be a manager, because it accepts no connections ({}); open or forward \
             its control port, and if it is behind NAT, join again with the router's address as \
             --advertise-addr",
            node.hostname(),
            error.about_node()
        );
        Err(refuse(ErrorKind::FailedPrecondition, text))
    }
}

/// Managers connect to each other's advertised addresses.
fn check_families(state: &State, node: &Node) -> Result<(), ControlError> {
    let is_cut_off = |manager: &&Node| lacks_family(node, manager) || lacks_family(manager, node);
    let Some(manager) = state.managers().find(is_cut_off) else { return Ok(()) };
    let text = format!(
        "node {} cannot be a manager, because it advertises another address family than manager {}, \
         and one of them has only that family; all managers need IPv4, or all need IPv6",
        node.hostname(),
        manager.hostname()
    );
    Err(refuse(ErrorKind::FailedPrecondition, text))
}

fn lacks_family(from: &Node, to: &Node) -> bool {
    let Some(advertised) = addresses(to).next() else { return false };
    addresses(from).next().is_some()
        && addresses(from).all(|own| own.is_ipv4() != advertised.is_ipv4())
}

/// The advertised address comes first.
fn addresses(node: &Node) -> impl Iterator<Item = SocketAddr> {
    let description = node.description.iter();
    description.flat_map(|description| [description.control_addr, description.other_addr]).flatten()
}

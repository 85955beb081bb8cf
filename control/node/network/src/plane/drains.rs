//! Which connections to a stopping task are those of proxies between services. They come from the callers'
//! own addresses, so only a caller's node can tell.
use super::Plane;
use crate::{services::http_ports, tables::addresses};
use shoal_common::{boxed, spawn_blocking};
use shoal_links::{Established, NetNs, established};
use shoal_model::NodeTable;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
};

/// The caller's end of a connection, and the task's.
pub type Ends = (SocketAddr, SocketAddr);

/// The node from which a connection comes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CallerNode {
    /// This one, unless the client is outside the cluster.
    Own,
    /// The one with this id, which answers at this address.
    Other(String, SocketAddr),
}

impl Plane {
    /// Whether it has applied a table of the managers. Before that it does not know the tasks of others.
    pub fn has_table(&self) -> bool {
        self.core.read().applied_generation > 0
    }

    /// The connections to a local task that may be those of proxies between services.
    #[boxed]
    pub async fn connections_to(&self, task: &str) -> BTreeMap<CallerNode, Vec<Ends>> {
        let table = Arc::clone(&self.core.read().table);
        let own = table.services.iter().find(|service| {
            (!service.options.requests.is_empty() || service.options.canary.is_some())
                && service.tasks.iter().any(|one| one.id == task)
        });
        let Some((own, netns)) = own.zip(self.netns_of(task)) else { return BTreeMap::new() };
        let (mut open, ports) = (open_in(netns).await, http_ports(own));
        // A canary gets requests at the ports of another service.
        open.retain(|one| own.options.canary.is_some() || ports.contains(&one.local.port()));
        by_node(&table, &open)
    }

    /// Whether each of these connections is one of this node's proxy. Another node that asks learns only of
    /// those to its own tasks.
    #[boxed]
    pub async fn identify(&self, asker: Option<&str>, connections: &[Ends]) -> Vec<bool> {
        let cgroups = self.requests.cgroups.lock().clone();
        let (namespaces, allowed) = {
            let desired = self.core.read();
            let peer = asker.and_then(|id| desired.table.peers.get(id));
            let tasks =
                BTreeSet::from_iter(peer.iter().flat_map(|p| &p.allowed_ips).map(|n| n.ip()));
            let allowed =
                connections.iter().filter(|(_, to)| asker.is_none() || tasks.contains(&to.ip()));
            let allowed: BTreeSet<Ends> = allowed.copied().collect();
            let callers = BTreeSet::from_iter(allowed.iter().map(|(from, _)| from.ip()));
            let local = desired.local.values().filter(|endpoint| {
                endpoint.networks.iter().flat_map(addresses).any(|at| callers.contains(&at))
            });
            (Vec::from_iter(local.map(|endpoint| endpoint.netns.clone())), allowed)
        };
        let mut of_proxy = BTreeSet::new();
        for netns in namespaces {
            for Established { local, peer, cgroup, .. } in open_in(netns).await {
                if cgroups.contains(&cgroup) {
                    of_proxy.insert((local, peer));
                }
            }
        }
        connections.iter().map(|ends| allowed.contains(ends) && of_proxy.contains(ends)).collect()
    }
}

/// A namespace that is gone has none.
async fn open_in(netns: PathBuf) -> Vec<Established> {
    let open = spawn_blocking(move || NetNs::open(&netns)?.run_in(established)?).await;
    open.into_iter().flatten().flatten().collect()
}

fn by_node(table: &NodeTable, open: &[Established]) -> BTreeMap<CallerNode, Vec<Ends>> {
    let (mut all, mut peers) = (BTreeMap::<_, Vec<Ends>>::new(), BTreeMap::new());
    for one in open {
        let from = one.peer.ip();
        let find = || table.peers.iter().find(|peer| peer.allowed_ips.contains(&from.into()));
        let node = match peers.entry(from).or_insert_with(find).map(|p| (&p.node_id, p.drain_addr))
        {
            None => CallerNode::Own,
            Some((id, Some(addr))) => CallerNode::Other(id.clone(), addr),
            Some(_) => continue,
        };
        all.entry(node).or_default().push((one.peer, one.local));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests::table;

    #[test]
    fn a_connection_counts_only_if_its_node_can_be_asked() {
        let (mut table, at) = (table(vec![]), SocketAddr::from(([10, 0, 1, 12], 80)));
        table.peers[0].allowed_ips.push(at.ip().into());
        let open = [Established { local: at, peer: at, cgroup: 0 }];
        assert_eq!(by_node(&table, &open), BTreeMap::new());
        table.peers[0].drain_addr = Some(at);
        let other = CallerNode::Other(table.peers[0].node_id.clone(), at);
        assert_eq!(by_node(&table, &open), [(other, vec![(at, at)])].into());
    }
}

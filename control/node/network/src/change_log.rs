//! Debug logs of the backends and peers that an update of the data plane has changed, and of the
//! first connection to each new backend.
//!
//! The kernel chooses backends without telling the daemon, so first connections are found by
//! reading the load balancer's counters.
use crate::input::Input;
use shoal_lb::LbTable;
use shoal_model::{NodeTable, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};
use tracing::{Level, debug};

#[derive(Default)]
pub(crate) struct ChangeLog {
    /// Addresses of the new backends that have had no connection yet, by task id. It is no larger
    /// than the load balancer's table, and empty while debug logs are off.
    unused: BTreeMap<String, BTreeSet<IpAddr>>,
}

/// A task that gets new connections.
#[derive(Default)]
struct Backend<'a> {
    service: &'a str,
    addresses: BTreeSet<IpAddr>,
}

impl ChangeLog {
    pub(crate) fn is_enabled() -> bool {
        tracing::enabled!(Level::DEBUG)
    }

    /// `old` was built from `before`, and `new` from `after`.
    pub(crate) fn handle_update(
        &mut self,
        before: &Input,
        old: &LbTable,
        after: &Input,
        new: &LbTable,
    ) {
        log_peers(&before.table, &after.table);
        let old = backends(&before.table, old);
        let new = backends(&after.table, new);
        let old_tasks = tasks(&before.table);
        let new_tasks = tasks(&after.table);
        for (&task, Backend { service, addresses }) in &old {
            if !new.contains_key(task) {
                let reason = removal_reason(after, new_tasks.get(task).copied());
                debug!(task, service, ?addresses, reason, "removed a backend");
                self.unused.remove(task);
            }
        }
        for (task, Backend { service, addresses }) in new {
            if old.contains_key(task) {
                continue;
            }
            let was_serving = old_tasks.get(task).is_some_and(|task| task.serving);
            let reason = if was_serving {
                "this node can use the task again"
            } else if new_tasks.get(task).is_some_and(|task| task.is_starting()) {
                "the task is starting, and its service has no ready task"
            } else {
                "the task is running and ready"
            };
            debug!(task, service, ?addresses, reason, "added a backend");
            // A daemon's first table lists backends that may have had connections long ago.
            if !was_serving && before.generation != 0 {
                self.unused.insert(task.to_owned(), addresses);
            }
        }
    }

    /// `connections_to` reads the counter of a task, if it still has one.
    pub(crate) fn handle_tick(&mut self, connections_to: impl Fn(&str) -> Option<u64>) {
        if !ChangeLog::is_enabled() {
            self.unused.clear();
        }
        self.unused.retain(|task, addresses| {
            let Some(connections) = connections_to(task) else { return false };
            if connections > 0 {
                debug!(task, ?addresses, connections, "a backend received its first connection");
            }
            connections == 0
        });
    }
}

/// The backends of all virtual addresses and published ports, by task id.
fn backends<'a>(table: &'a NodeTable, lb: &'a LbTable) -> BTreeMap<&'a str, Backend<'a>> {
    let mut all: BTreeMap<&'a str, Backend<'a>> = BTreeMap::new();
    let mut add = |service: &'a str, task: &'a str, address: IpAddr| {
        let backend = all.entry(task).or_default();
        backend.service = table.services.get(service).map_or(service, |found| found.name.as_str());
        backend.addresses.insert(address);
    };
    for vip in &lb.vips {
        for backend in &vip.backends {
            add(&vip.service, &backend.task, backend.address);
        }
    }
    let ingress = BTreeMap::from_iter(lb.ingress_tasks.iter().map(|task| (task.key, task)));
    // A service may publish thousands of ports, which all have the same tasks.
    let mut seen = BTreeSet::new();
    for port in &lb.ports {
        if seen.insert(port.service.as_str()) {
            for entry in port.tasks.iter().filter_map(|key| ingress.get(key).copied()) {
                add(&port.service, &entry.task, IpAddr::V4(entry.v4));
            }
        }
    }
    all
}

fn tasks(table: &NodeTable) -> BTreeMap<&str, &TableTask> {
    let all = table.services.iter().flat_map(|service| &service.tasks);
    all.map(|task| (task.id.as_str(), task)).collect()
}

fn removal_reason(input: &Input, task: Option<&TableTask>) -> &'static str {
    let Some(task) = task else { return "the task is no longer in this node's table" };
    let peer = input.table.peers.get(&task.node_id);
    if task.ended || input.local.get(&task.id).is_some_and(|endpoint| !endpoint.serving) {
        "the task has ended or is unhealthy"
    } else if peer.is_some_and(|peer| input.node.silent.contains_key(&peer.public_key)) {
        "the task's node does not respond"
    } else if !task.serving {
        "the leader has withdrawn the task, so its connections drain"
    } else if task.admission.is_withdrawn {
        "the task fails its readiness check, or is not the only primary"
    } else {
        "no virtual address or published port on this node leads to the task"
    }
}

fn log_peers(before: &NodeTable, after: &NodeTable) {
    for node in before.peers.changed(&after.peers) {
        let (peer, event) = match (before.peers.get(node), after.peers.get(node)) {
            (None, Some(new)) => (new, "added a peer"),
            (Some(old), None) => (old, "removed a peer"),
            (Some(old), Some(new)) if old.endpoint != new.endpoint => {
                (new, "a peer advertises a new endpoint")
            }
            (Some(old), Some(new)) if old.public_key != new.public_key => {
                (new, "a peer has a new key")
            }
            _ => continue,
        };
        debug!(
            node,
            hostname = peer.hostname,
            address = %peer.overlay,
            endpoint = %peer.endpoint,
            "{event}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests::{node, table, task};
    use std::sync::Arc;

    fn input(serving: bool) -> Input {
        let table = Arc::new(table(vec![task("b", "n2", serving, 12)]));
        Input { generation: 1, table, node: Arc::new(node()), ..Input::default() }
    }

    fn update(log: &mut ChangeLog, before: &Input, after: &Input) {
        log.handle_update(before, &before.lb_table(), after, &after.lb_table());
    }

    #[test]
    fn only_new_backends_are_watched_for_a_first_connection() {
        let mut log = ChangeLog::default();
        update(&mut log, &Input::default(), &input(true));
        assert!(log.unused.is_empty(), "the daemon has only restarted");
        update(&mut log, &input(false), &input(true));
        let addresses = [[10, 0, 0, 12], [10, 0, 1, 12]].map(IpAddr::from);
        assert_eq!(log.unused["b"], BTreeSet::from(addresses));
        update(&mut log, &input(true), &input(false));
        assert!(log.unused.is_empty());
    }

    #[test]
    fn a_removal_names_its_reason() {
        let mut input = input(false);
        let mut task = task("b", "n2", false, 12);
        assert!(removal_reason(&input, Some(&task)).contains("drain"));
        let silent = &mut Arc::make_mut(&mut input.node).silent;
        silent.insert("k".to_owned(), shoal_decisions::traffic::Silence::Brief);
        assert!(removal_reason(&input, Some(&task)).contains("does not respond"));
        task.ended = true;
        assert!(removal_reason(&input, Some(&task)).contains("has ended"));
    }
}

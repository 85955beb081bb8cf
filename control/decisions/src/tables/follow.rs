//! Updates the tables from the state: by changes, or by a full pass in parts.
use super::{AffectedNodes, Backlog, DependencyKey, NetworkRows, Recent, Tables};
use shoal_model::{
    ALL_NODES, DependencyKind, ObjectKind, State,
    bugs::{self, Bug},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

/// What [`Tables::follow`] processed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Touched {
    /// Changed tasks; empty after a full pass.
    pub tasks: BTreeSet<String>,
    /// Changed nodes; empty after a full pass.
    pub nodes: BTreeSet<String>,
    /// Whether it was a full pass.
    pub all: bool,
    /// Nodes with changed rows, apart from changes that affect all nodes.
    pub affected_nodes: BTreeSet<String>,
    /// Whether all nodes may have changed rows: after a change of published services, or of a node
    /// while any service is published.
    pub affects_all_nodes: bool,
    /// Whether that is only the list of the cluster's subnets, for which no task waits.
    pub only_subnets: bool,
}

/// Objects to process.
#[derive(Debug, Default)]
pub(super) struct Changed {
    networks: BTreeSet<String>,
    nodes: BTreeSet<String>,
    services: BTreeSet<String>,
    tasks: BTreeSet<String>,
    dependencies: BTreeSet<DependencyKey>,
    cluster: bool,
    /// Whether a record has changed, such as that of a floating IP.
    records: bool,
}

impl Changed {
    pub(super) fn note(&mut self, kind: ObjectKind, id: &str) {
        let set = match kind {
            ObjectKind::Task => &mut self.tasks,
            ObjectKind::Node => &mut self.nodes,
            ObjectKind::Service => &mut self.services,
            ObjectKind::Network => &mut self.networks,
            ObjectKind::Secret => return self.note_dependency(DependencyKind::Secret, id),
            ObjectKind::Config => return self.note_dependency(DependencyKind::Config, id),
            ObjectKind::Cluster => return self.cluster = true,
            ObjectKind::Record => return self.records = true,
        };
        set.insert(id.to_owned());
    }

    fn note_dependency(&mut self, kind: DependencyKind, id: &str) {
        self.dependencies.insert((kind, id.to_owned()));
    }
}

impl Tables {
    /// Whether the initial pass is complete. Before that no assignment is sent.
    pub fn is_complete(&self) -> bool {
        self.origin != 0 && self.backlog.is_none()
    }

    /// Updates the tables. The first call is a full pass, and so is one after too many changes.
    pub fn update(&mut self, state: &State) -> Touched {
        self.follow(state, usize::MAX)
    }

    /// Like [`Tables::update`], but processes at most `max_objects` of a full pass in one call.
    /// Until the pass is complete it returns no changes, and must be called again, even if the
    /// state has not changed.
    pub fn follow(&mut self, state: &State, max_objects: usize) -> Touched {
        if self.version == state.version && self.is_complete() {
            return Touched::default();
        }
        let changes = state.touched_since(self.version).filter(|_| self.can_follow(state));
        let Some(changes) = changes else {
            *self = Tables::at(state);
            return self.read_backlog(state, max_objects);
        };
        let mut changed = Changed::default();
        for (kind, id) in changes {
            // The initial pass processes later kinds anyway.
            let has_begun = |backlog: &Backlog| {
                backlog.has_begun(kind) && !bugs::active(Bug::SkipChangesWhileReading)
            };
            if self.backlog.as_ref().is_none_or(has_begun) {
                changed.note(kind, id);
            }
        }
        self.version = state.version;
        let mut touched = self.apply_changes(state, changed);
        if self.backlog.is_some() {
            return self.read_backlog(state, max_objects);
        }
        let affected = mem::take(&mut self.affected);
        self.recent.add(self.version, &affected.networks);
        // Nodes on the routing mesh get all nodes as peers. Usually there are many of them.
        let mesh = self.ingress.as_ref().and_then(|id| self.networks.get(id));
        let uses_routing_mesh = mesh.is_some_and(|mesh| !mesh.nodes.is_empty());
        let is_for_all_nodes = |id: &&String| {
            self.ingress.as_ref() == Some(*id) || uses_routing_mesh && id.as_str() == ALL_NODES
        };
        touched.affects_all_nodes =
            affected.all || affected.networks.iter().any(|id| is_for_all_nodes(&id));
        let has_other_peers = uses_routing_mesh && affected.networks.contains(ALL_NODES);
        touched.only_subnets = affected.only_subnets && !affected.all && !has_other_peers;
        touched.affected_nodes = affected.nodes;
        if affected.networks.contains(ALL_NODES) {
            touched.affected_nodes.extend(self.relays.iter().cloned());
        }
        let networks = affected.networks.iter().filter(|id| !is_for_all_nodes(id));
        let networks = networks.filter_map(|id| self.networks.get(id));
        touched.affected_nodes.extend(networks.flat_map(|on| &on.nodes).cloned());
        touched
    }

    fn apply_changes(&mut self, state: &State, changed: Changed) -> Touched {
        let Changed { networks, nodes, services, tasks, dependencies, cluster, records } = changed;
        self.affected.all |= cluster;
        for id in &networks {
            self.update_network(state, id);
        }
        let mut more = BTreeSet::new();
        for id in &nodes {
            self.update_node(state, id, &mut more);
        }
        if !nodes.is_empty() {
            self.update_relays(state);
        }
        for id in &services {
            self.update_service(state, id, &mut more);
        }
        // Data format 6 keeps records as secrets.
        if records || !dependencies.is_empty() || !nodes.is_empty() {
            self.update_exits(state);
        }
        for id in &tasks {
            self.update_task(state, id);
            more.remove(id);
        }
        for id in &more {
            self.update_task(state, id);
        }
        for needed in &dependencies {
            self.update_dependency(state, needed);
        }
        if cluster || !networks.is_empty() {
            self.affected.only_subnets =
                self.ingress.as_ref().is_some_and(|id| !self.affected.networks.contains(id));
            self.update_mesh_subnets(state);
        }
        Touched { tasks, nodes, ..Touched::default() }
    }

    /// Continues the initial pass.
    fn read_backlog(&mut self, state: &State, max_objects: usize) -> Touched {
        let Some(mut backlog) = self.backlog.take() else { return Touched::default() };
        let changed = backlog.next(state, max_objects);
        self.apply_changes(state, changed);
        if !backlog.is_done() {
            self.backlog = Some(backlog);
            return Touched::default();
        }
        self.origin = self.version.max(1);
        self.recent = Recent::at(self.version);
        self.affected = AffectedNodes::default();
        Touched { all: true, affects_all_nodes: true, ..Touched::default() }
    }

    fn at(state: &State) -> Tables {
        Tables {
            version: state.version,
            // `origin` 0 means that no state was read; an empty state has version 0.
            origin: state.version.max(1),
            backlog: Some(Backlog::default()),
            ingress: state.ingress().map(|n| n.id.clone()),
            networks: BTreeMap::from([(ALL_NODES.to_owned(), NetworkRows::at(state.version))]),
            recent: Recent::at(state.version),
            data_path_port: state.cluster.as_ref().map(|c| c.data_path_port),
            ..Tables::default()
        }
    }

    /// Whether the values on which every row depends are unchanged.
    fn can_follow(&self, state: &State) -> bool {
        self.origin != 0
            && self.ingress.as_deref() == state.ingress().map(|n| n.id.as_str())
            && self.data_path_port == state.cluster.as_ref().map(|c| c.data_path_port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::docker::{EndpointPortConfig, EndpointSpec};

    #[test]
    fn a_new_network_does_not_hide_that_a_published_task_stops() {
        let (mut world, mut tables) = (World::new(), Tables::default());
        world.node("n1");
        world.service("web", 2, &[], |spec| {
            let port = EndpointPortConfig { target_port: Some(80), ..Default::default() };
            spec.endpoint_spec = Some(EndpointSpec { mode: None, ports: Some(vec![port]) });
        });
        world.run();
        tables.update(&world.state);
        world.network("a", "10.0.1.0/24");
        let touched = tables.update(&world.state);
        assert!(touched.affects_all_nodes && touched.only_subnets);
        world.network("b", "10.0.2.0/24");
        world.scale("web", 1);
        world.settle();
        let touched = tables.update(&world.state);
        assert!(touched.affects_all_nodes && !touched.only_subnets);
    }
}

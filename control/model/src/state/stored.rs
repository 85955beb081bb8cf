//! Serialised form of the state.

use super::{Record, State, VersionMark};
use crate::{
    bans::ClusterBans,
    call_graph::CallGraph,
    claims::Claims,
    dependency::{Dependency, DependencyKind},
    failures::Failures,
    freed::Freed,
    index::Index,
    journal::Journal,
    objects::{Cluster, Network, Node},
    service_config::ServiceConfigs,
    shared::{Services, Tasks},
    sites::Sites,
    templates::shared_tasks,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// A copy of the state that can only be serialised. It has no indexes, which are the larger part,
/// and shares the objects with the state.
#[derive(Serialize)]
#[serde(transparent)]
pub struct StateSnapshot(State);

impl StateSnapshot {
    /// Its format.
    pub fn format(&self) -> super::DataFormat {
        self.0.format()
    }
}

impl State {
    /// A copy for a snapshot.
    pub fn to_snapshot(&self) -> StateSnapshot {
        StateSnapshot(State {
            version: self.version,
            cluster: self.cluster.clone(),
            nodes: self.nodes.clone(),
            networks: self.networks.clone(),
            removed_networks: self.removed_networks.clone(),
            services: self.services.clone(),
            tasks: self.tasks.clone(),
            secrets: self.secrets.clone(),
            configs: self.configs.clone(),
            records: self.records.clone(),
            freed: self.freed.clone(),
            failures: self.failures.clone(),
            bans: self.bans.clone(),
            latest: self.latest,
            index: Index::default(),
            claims: Claims::default(),
            service_configs: ServiceConfigs::default(),
            sites: Sites::default(),
            call_graph: CallGraph::default(),
            capacity_version: VersionMark::default(),
            nodes_version: VersionMark::default(),
            journal: Journal::default(),
        })
    }
}

/// [`State`] as it is read.
#[derive(Deserialize)]
pub(super) struct Stored {
    version: u64,
    cluster: Option<Cluster>,
    nodes: BTreeMap<String, Node>,
    networks: BTreeMap<String, Network>,
    services: Services,
    #[serde(deserialize_with = "shared_tasks")]
    tasks: Tasks,
    #[serde(default)]
    secrets: BTreeMap<String, Arc<Dependency>>,
    #[serde(default)]
    configs: BTreeMap<String, Arc<Dependency>>,
    #[serde(default)]
    records: BTreeMap<String, Arc<Record>>,
    #[serde(default)]
    removed_networks: BTreeMap<String, Network>,
    #[serde(default)]
    freed: Freed,
    #[serde(default)]
    failures: Failures,
    #[serde(default)]
    bans: ClusterBans,
    #[serde(default)]
    latest: Timestamp,
}

impl From<Stored> for State {
    fn from(stored: Stored) -> State {
        let Stored { version, cluster, nodes, networks, services, tasks, .. } = stored;
        let Stored { secrets, configs, removed_networks, failures, bans, latest, .. } = stored;
        let mut index = Index::default();
        let mut service_configs = ServiceConfigs::default();
        services.values().for_each(|service| service_configs.update(None, service));
        let mut claims = Claims::default();
        nodes.values().for_each(|node| claims.update_node(None, Some(node)));
        networks.values().for_each(|network| claims.update_network(None, Some(network)));
        services.values().for_each(|service| claims.update_service(None, Some(service)));
        for (kind, all) in [(DependencyKind::Secret, &secrets), (DependencyKind::Config, &configs)]
        {
            all.values().for_each(|one| claims.update_dependency(kind, None, Some(one)));
        }
        for task in tasks.values() {
            index.add(task);
            claims.update_task(None, Some(task));
        }
        let mut sites = Sites::default();
        nodes.values().for_each(|node| sites.update_node(None, Some(node)));
        let mut call_graph = CallGraph::default();
        services.values().for_each(|service| call_graph.update_service(None, Some(service)));
        stored.records.values().for_each(|record| call_graph.update_record(None, Some(record)));
        let capacity_version = VersionMark(version);
        State {
            version,
            cluster,
            nodes,
            networks,
            services,
            tasks,
            secrets,
            configs,
            records: stored.records,
            removed_networks,
            freed: stored.freed,
            failures,
            bans,
            latest,
            index,
            claims,
            service_configs,
            sites,
            call_graph,
            capacity_version,
            nodes_version: capacity_version,
            journal: Journal::default(),
        }
    }
}

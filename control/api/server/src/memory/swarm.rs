//! The [`Swarm`] trait of the cluster in memory.

use super::{Inner, MemorySwarm, now};
use crate::backend::{LocalState, LogStream, Swarm, SwarmInfo};
use futures_util::StreamExt;
use shoal_common::boxed;
use shoal_decisions::{
    DependencyError, Revision, dependency_object, new_dependency, relabel, revise, roll_back,
    take_rebalance_once,
};
use shoal_model::{
    Availability, Change, ControlCall, ControlError, DependencyKind, DependencySpec, ErrorKind,
    LogLine, LogOptions, LogSelector, NodeState, Object, ObjectKind, RegistryAuth, Rotations,
    Service, State, Task, docker,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

#[boxed]
impl Swarm for MemorySwarm {
    fn info(&self) -> SwarmInfo {
        self.inner().info.clone()
    }

    fn read(&self, reader: &mut dyn FnMut(&State)) -> Result<(), ControlError> {
        reader(&self.manager()?.state);
        Ok(())
    }

    fn progress(&self) -> Option<(watch::Receiver<u64>, Option<String>)> {
        let inner = self.inner();
        let managed = inner.info.control_available;
        managed.then(|| (inner.versions.subscribe(), inner.info.leader.clone()))
    }

    async fn init(
        &self,
        request: docker::SwarmInitRequest,
        availability: Availability,
    ) -> Result<String, ControlError> {
        let mut inner = self.inner();
        if inner.info.local_state != LocalState::Inactive {
            return Err(ControlError::new(
                ErrorKind::Unavailable,
                "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
            ));
        }
        inner.create(request.spec.unwrap_or_default(), availability)
    }

    async fn join(
        &self,
        request: docker::SwarmJoinRequest,
        _: Availability,
    ) -> Result<(), ControlError> {
        if !request.join_token.unwrap_or_default().starts_with("SWMTKN-1-") {
            return Err(ControlError::new(ErrorKind::InvalidArgument, "invalid join token"));
        }
        let mut inner = self.inner();
        let id = inner.id("node");
        inner.info = SwarmInfo {
            node_id: id,
            node_addr: "127.0.0.1".to_owned(),
            local_state: LocalState::Active,
            ..SwarmInfo::default()
        };
        Ok(())
    }

    async fn leave(&self, force: bool) -> Result<(), ControlError> {
        let mut inner = self.inner();
        if inner.info.local_state == LocalState::Inactive {
            return Err(ControlError::new(
                ErrorKind::Unavailable,
                "This node is not part of a swarm",
            ));
        }
        if inner.info.control_available && !force {
            return Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
            ));
        }
        *inner = Inner::default();
        Ok(())
    }

    async fn unlock(&self, _key: &str) -> Result<(), ControlError> {
        Err(ControlError::new(ErrorKind::AlreadyExists, "swarm is not locked"))
    }

    async fn call(&self, call: ControlCall) -> Result<String, ControlError> {
        let done = |(): ()| String::new();
        match call {
            ControlCall::UpdateSwarm { version, spec, rotate } => {
                self.update_swarm(version, *spec, rotate).map(done)
            }
            ControlCall::UpdateNode { id, version, spec } => {
                self.update_node(&id, version, spec).map(done)
            }
            ControlCall::RemoveNode { id, force } => self.remove_node(&id, force).map(done),
            ControlCall::Volume(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "the nodes of a cluster in memory have no volumes",
            )),
            ControlCall::ChooseVolume { name, .. } => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                format!("no node of a cluster in memory has a volume {name}"),
            )),
            ControlCall::SetFormat(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "a cluster in memory stores no data",
            )),
            ControlCall::Standby(_)
            | ControlCall::Backup(_)
            | ControlCall::Alert(_)
            | ControlCall::Address(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "no host of a cluster in memory fails",
            )),
            ControlCall::Token(call) => {
                let mut inner = self.manager()?;
                let migration = inner.state.migration(shoal_model::DataFormat::V7);
                inner.apply(vec![migration])?;
                let changes = shoal_roles::change_tokens(&inner.state, &call, now());
                let refused = |why| ControlError::new(ErrorKind::FailedPrecondition, why);
                inner.apply(changes.map_err(refused)?).map(done)
            }
            ControlCall::Http(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "no node of a cluster in memory has an HTTP proxy",
            )),
            ControlCall::CreateService { spec, auth } => self.create_service(*spec, auth),
            ControlCall::UpdateService { id, version, spec, rollback, auth } => {
                self.update_service(&id, version, *spec, rollback, auth).map(done)
            }
            ControlCall::RemoveService { id } => self.remove_service(&id).map(done),
            ControlCall::CreateNetwork { request } => self.create_network(*request),
            ControlCall::RemoveNetwork { id } => self.remove_network(&id).map(done),
            ControlCall::CreateDependency { kind, spec } => self.create_dependency(kind, *spec),
            ControlCall::UpdateDependency { kind, id, version, spec } => {
                self.update_dependency(kind, &id, version, *spec).map(done)
            }
            ControlCall::RemoveDependency { kind, id } => {
                self.remove_dependency(kind, &id).map(done)
            }
        }
    }

    /// This cluster has no leader whose checks could be run.
    fn rehearse(&self, _: &mut State, _: ControlCall) -> Result<(), ControlError> {
        Ok(())
    }

    async fn service_logs(
        &self,
        of: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError> {
        let inner = self.manager()?;
        let tasks: Vec<&Task> = match &of {
            LogSelector::Service(id) => inner.state.tasks_of_service(id).collect(),
            LogSelector::Tasks(ids) => {
                ids.iter().filter_map(|id| inner.state.tasks.get(id)).collect()
            }
        };
        let mut lines = Vec::new();
        for task in tasks {
            for (stderr, wanted) in [(false, options.stdout), (true, options.stderr)] {
                if wanted {
                    lines.push(LogLine {
                        task_id: task.id.clone(),
                        node_id: task.node_id.clone().unwrap_or_default(),
                        stderr,
                        time: task.status.since,
                        line: format!(
                            "{} of slot {}\n",
                            if stderr { "err" } else { "out" },
                            task.slot
                        )
                        .into_bytes(),
                        attributes: BTreeMap::from([("tier".to_owned(), "a, b".to_owned())]),
                    });
                }
            }
        }
        Ok(futures_util::stream::iter([Ok(lines)]).boxed())
    }
}

impl MemorySwarm {
    fn update_swarm(
        &self,
        version: u64,
        spec: docker::SwarmSpec,
        rotate: Rotations,
    ) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let Some(mut cluster) = inner.state.cluster.clone() else {
            return Err(not_found("swarm", "default"));
        };
        cluster.meta.version = version;
        cluster.spec = spec;
        for (rotate, token) in [
            (rotate.worker_token, &mut cluster.join_tokens.worker),
            (rotate.manager_token, &mut cluster.join_tokens.manager),
        ] {
            if rotate {
                inner.next += 1;
                let keep = token.len() - 6;
                *token = format!("{}{:06}", &token[..keep], inner.next);
            }
        }
        let locks = cluster.spec.encryption_config.as_ref().and_then(|e| e.auto_lock_managers);
        if locks != Some(true) {
            cluster.unlock_key = None;
        } else if cluster.unlock_key.is_none() || rotate.unlock_key {
            inner.next += 1;
            cluster.unlock_key = Some(format!("SWMKEY-1-{:a>43}", inner.next));
        }
        inner.apply(vec![Change::Put(Object::Cluster(Box::new(cluster)))])
    }

    fn update_node(
        &self,
        id: &str,
        version: u64,
        spec: docker::NodeSpec,
    ) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let node = inner.state.nodes.get(id).cloned();
        let mut node = node.ok_or_else(|| not_found("node", id))?;
        node.meta.version = version;
        node.labels = spec.labels.unwrap_or_default().into_iter().collect();
        node.availability = match spec.availability {
            Some(docker::NodeSpecAvailabilityEnum::PAUSE) => Availability::Pause,
            Some(docker::NodeSpecAvailabilityEnum::DRAIN) => Availability::Drain,
            _ => Availability::Active,
        };
        inner.apply(vec![Change::Put(Object::Node(Box::new(node)))])
    }

    fn remove_node(&self, id: &str, force: bool) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let node = inner.state.nodes.get(id).ok_or_else(|| not_found("node", id))?;
        if node.status.state == NodeState::Ready && !force {
            return Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                format!(
                    "rpc error: code = FailedPrecondition desc = node {id} is not down and can't be removed"
                ),
            ));
        }
        inner.apply(vec![Change::Delete(ObjectKind::Node, id.to_owned())])
    }

    fn create_service(
        &self,
        spec: docker::ServiceSpec,
        auth: RegistryAuth,
    ) -> Result<String, ControlError> {
        let mut inner = self.manager()?;
        let mut spec = spec;
        let id = inner.id("service");
        spec.name.get_or_insert_with(|| id.clone());
        inner.check_networks(&spec)?;
        let rebalance = take_rebalance_once(&mut spec);
        let mut service = Service { rebalance, ..Service::new(id.clone(), spec, now()) };
        auth.apply_to(&service.clone(), &mut service);
        inner.apply(vec![Change::Put(Object::Service(Arc::new(service)))])?;
        inner.settle()?;
        Ok(id)
    }

    fn update_service(
        &self,
        id: &str,
        version: u64,
        spec: docker::ServiceSpec,
        rollback: bool,
        auth: RegistryAuth,
    ) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let present = inner.state.services.get(id).ok_or_else(|| not_found("service", id))?;
        let mut service = if rollback {
            roll_back(present, now()).ok_or_else(|| {
                let text = "service does not have a previous spec";
                ControlError::new(ErrorKind::FailedPrecondition, text)
            })?
        } else {
            let mut spec = spec;
            let rebalance = take_rebalance_once(&mut spec) || present.rebalance;
            let same = spec.task_template == present.spec.task_template;
            let revision = if same { Revision::None } else { Revision::Tasks };
            Service { rebalance, ..revise(present, spec, revision, now()) }
        };
        auth.apply_to(present, &mut service);
        service.meta.version = version;
        inner.check_networks(&service.spec)?;
        inner.apply(vec![Change::Put(Object::Service(Arc::new(service)))])?;
        inner.settle()
    }

    fn remove_service(&self, id: &str) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        inner.apply(vec![Change::Delete(ObjectKind::Service, id.to_owned())])?;
        inner.settle()
    }

    fn create_network(
        &self,
        request: docker::NetworkCreateRequest,
    ) -> Result<String, ControlError> {
        let mut inner = self.manager()?;
        let network = inner.network(request, false);
        let id = network.id.clone();
        inner.apply(vec![Change::Put(Object::Network(Box::new(network)))])?;
        Ok(id)
    }

    fn remove_network(&self, id: &str) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let uses =
            |s: &&Service| s.endpoint.iter().flat_map(|e| &e.vips).any(|v| v.network_id == id);
        let user = inner.state.services.values().find(uses).map(|user| user.id.clone());
        if let Some(user) = user {
            return Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                format!(
                    "rpc error: code = FailedPrecondition desc = network {id} is in use by service {user}"
                ),
            ));
        }
        inner.apply(vec![Change::Delete(ObjectKind::Network, id.to_owned())])
    }

    fn create_dependency(
        &self,
        kind: DependencyKind,
        spec: DependencySpec,
    ) -> Result<String, ControlError> {
        let mut inner = self.manager()?;
        let id = inner.id(kind.as_str());
        let new = new_dependency(&inner.state, kind, id.clone(), spec).map_err(refused)?;
        inner.apply(vec![Change::Put(dependency_object(kind, new.into()))])?;
        Ok(id)
    }

    fn update_dependency(
        &self,
        kind: DependencyKind,
        id: &str,
        version: u64,
        spec: DependencySpec,
    ) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        let present = inner.state.dependencies(kind).get(id);
        let present = present.ok_or_else(|| not_found(kind.as_str(), id))?;
        let mut new = relabel(present, spec).map_err(refused)?;
        new.meta.version = version;
        inner.apply(vec![Change::Put(dependency_object(kind, new.into()))])
    }

    fn remove_dependency(&self, kind: DependencyKind, id: &str) -> Result<(), ControlError> {
        let mut inner = self.manager()?;
        if !inner.state.dependencies(kind).contains_key(id) {
            return Err(not_found(kind.as_str(), id));
        }
        inner.apply(vec![Change::Delete(kind.into(), id.to_owned())])
    }
}

fn not_found(kind: &str, id: &str) -> ControlError {
    ControlError::new(ErrorKind::NotFound, format!("{kind} {id} not found"))
}

fn refused(refusal: DependencyError) -> ControlError {
    let kind = refusal.kind();
    ControlError::new(kind, format!("rpc error: code = {kind:?} desc = {refusal}"))
}

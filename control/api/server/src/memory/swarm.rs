//! The [`Swarm`] trait of the cluster in memory.

use super::{Inner, MemorySwarm, now};
use crate::backend::{LocalState, LogStream, Swarm, SwarmInfo};
use futures_util::StreamExt;
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_decisions::{Allocator, TableBudget, calls};
use shoal_model::{
    Availability, Change, ControlCall, ControlError, ErrorKind, Holdings, LogLine, LogOptions,
    LogSelector, Object, Rotations, State, Task, docker,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Docker's default. The nodes in memory have no certificates.
const NODE_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

#[boxed]
impl Swarm for MemorySwarm {
    fn info(&self) -> SwarmInfo {
        self.inner().info.clone()
    }

    fn read(&self, reader: &mut dyn FnMut(&State)) -> Result<(), ControlError> {
        reader(&self.manager()?.state);
        Ok(())
    }

    async fn find_unneeded(&self, mut held: Holdings) -> Result<Holdings, ControlError> {
        let inner = self.inner();
        let needs = shoal_decisions::needs(&inner.state, &inner.info.node_id);
        held.volumes.retain(|name| !needs.has_volume(name));
        held.images.retain(|name| !needs.has_image(name));
        for (volume, standing) in &mut held.standings {
            *standing = shoal_decisions::volume_standing(&inner.state, &inner.info.node_id, volume);
        }
        Ok(held)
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
                self.change(|state| calls::update_node(state, &id, version, &spec))
            }
            ControlCall::RemoveNode { id, force } => self.change(|state| {
                calls::check_node_removal(state, &id, force)?;
                Ok(calls::remove_node(state, &id, now(), |_| NODE_VALIDITY))
            }),
            ControlCall::Volume(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "the nodes of a cluster in memory have no volumes",
            )),
            ControlCall::ChooseVolume { name, .. } => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                format!("no node of a cluster in memory has a volume {name}"),
            )),
            ControlCall::Standby(_)
            | ControlCall::Backup(_)
            | ControlCall::Alert(_)
            | ControlCall::Address(_) => Err(ControlError::new(
                ErrorKind::FailedPrecondition,
                "no host of a cluster in memory fails",
            )),
            ControlCall::Stack(_) => Err(ControlError::new(
                ErrorKind::Unimplemented,
                "a cluster in memory keeps no histories",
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
            ControlCall::CreateService { mut spec, auth } => self.create("service", |state, id| {
                spec.name.get_or_insert_with(|| id.clone());
                check_networks(state, &spec)?;
                let service = calls::new_service(state, id, *spec, auth, now());
                Ok(vec![Change::Put(Object::Service(Arc::new(service)))])
            }),
            ControlCall::UpdateService { id, version, spec, rollback, auth, .. } => {
                let spec = if rollback { None } else { Some(*spec) };
                self.change(|state| {
                    let present = calls::service_at(state, &id, version)?;
                    let service =
                        calls::updated_service(state, present, spec, auth, now(), |_| None)?;
                    check_networks(state, &service.spec)?;
                    Ok(calls::replace_service(state, present, service))
                })
            }
            ControlCall::FindLoadedImages(images) => {
                Ok(serde_json::json!(vec![(); images.len()]).to_string())
            }
            ControlCall::RemoveService { id } => {
                self.change(|state| calls::remove_service(state, &id))
            }
            ControlCall::CreateNetwork { request } => {
                self.create("network", |state, id| calls::create_network(state, id, &request))
            }
            ControlCall::SetAttachable { id, attachable } => {
                self.change(|state| calls::set_attachable(state, &id, attachable))
            }
            ControlCall::RemoveNetwork { id } => {
                self.change(|state| calls::remove_network(state, &id, now()))
            }
            ControlCall::CreateDependency { kind, spec } => self
                .create(kind.as_str(), |state, id| {
                    calls::create_dependency(state, kind, id, *spec)
                }),
            ControlCall::UpdateDependency { kind, id, version, spec } => {
                self.change(|state| calls::update_dependency(state, kind, &id, version, *spec))
            }
            ControlCall::RemoveDependency { kind, id } => self.change(|state| {
                calls::find_dependency(state, kind, &id)?;
                Ok(vec![Change::Delete(kind.into(), id)])
            }),
        }
    }

    /// This cluster has no leader whose checks could be run.
    fn rehearse(
        &self,
        _: &mut State,
        _: &Mutex<TableBudget>,
        _: &mut Allocator,
        _: ControlCall,
    ) -> Result<(), ControlError> {
        Ok(())
    }

    fn rehearse_routes(&self, _: &State) -> shoal_routes::RouteTable {
        shoal_routes::RouteTable::default()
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
            return Err(ControlError::new(ErrorKind::NotFound, "swarm default not found"));
        };
        cluster.meta.version = version;
        cluster.spec = spec;
        let token = cluster.join_tokens.worker.clone();
        let new_token = || {
            inner.next += 1;
            format!("{}{:06}", &token[..token.len() - 6], inner.next)
        };
        let new_key = || format!("SWMKEY-1-{version:a>43}");
        calls::rotate_credentials(&mut cluster, rotate, new_token, new_key);
        inner.apply(vec![Change::Put(Object::Cluster(Box::new(cluster)))])
    }

    /// Applies the changes of a call, and returns its empty result.
    fn change(
        &self,
        decide: impl FnOnce(&State) -> Result<Vec<Change>, ControlError>,
    ) -> Result<String, ControlError> {
        let mut inner = self.manager()?;
        let changes = decide(&inner.state)?;
        inner.apply(changes)?;
        inner.settle()?;
        Ok(String::new())
    }

    /// Creates an object with the next id of its kind, and returns that id.
    fn create(
        &self,
        kind: &str,
        decide: impl FnOnce(&State, String) -> Result<Vec<Change>, ControlError>,
    ) -> Result<String, ControlError> {
        let id = self.manager()?.id(kind);
        self.change(|state| decide(state, id.clone()))?;
        Ok(id)
    }
}

fn check_networks(state: &State, spec: &docker::ServiceSpec) -> Result<(), ControlError> {
    for attachment in shoal_decisions::attachments(spec) {
        calls::attached_network(state, attachment)?;
    }
    Ok(())
}

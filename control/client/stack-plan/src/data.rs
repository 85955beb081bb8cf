//! Describes a request to the planner of the stack's data, and checks its result for each service.
use crate::{Cluster, PlanError, Request, Spec as _};
use shoal_bind_mounts::{
    Deployed, Fate, Orphan, PlannedMount, Service, Source, Stack, Survey, SurveyRequest, Volume,
};
use shoal_model::{data::StorageKind, docker::ServiceSpec, stacks::MountRecord};
use shoal_stackfile::TypedStack;
use std::collections::BTreeSet;

impl Request {
    /// What a manager has to find out about the data. It needs the cluster's services.
    pub fn survey_request(&self, cluster: &Cluster) -> SurveyRequest {
        describe(self, &self.stack, cluster).survey_request()
    }
}

/// `stack` is the request's, with the changes that are planned so far.
pub(crate) fn describe(request: &Request, stack: &TypedStack, cluster: &Cluster) -> Stack {
    let specs = stack.services.values().map(|service| &service.spec);
    let sources = stack.bind_sources.iter().map(|(path, source)| {
        (path.clone(), Source { is_relative: source.is_relative, creates: source.creates })
    });
    let volumes = stack.volumes.iter().map(|(key, volume)| {
        (volume.name.clone(), Volume { key: key.clone(), is_external: volume.is_external })
    });
    let skipped = stack.services.iter().filter(|(key, service)| {
        !request.deploys(key)
            || request.keeps(key) && cluster.spec_of(service.spec.name()).is_some()
    });
    let run = request.run.as_ref().and_then(|run| stack.services.get(&run.key));
    let services =
        Vec::from_iter(specs.map(|spec| Service::of(spec, cluster.spec_of(spec.name()))));
    Stack {
        name: stack.name.clone(),
        directory: request.directory.clone(),
        identity: request.identity.clone(),
        data_on_several_nodes: services.iter().flat_map(Service::data_on_several_nodes).collect(),
        services,
        sources: sources.collect(),
        project: stack.compose_name.clone(),
        is_of_files: request.is_of_files(),
        is_compose: request.is_compose,
        origin: request.origin(),
        volumes: volumes.collect(),
        orphans: orphans(request, cluster),
        is_rollback: request.rollback.is_some(),
        adoption: request.takeover.as_ref().map(crate::takeover::Takeover::adoption),
        consents: request.consents.clone(),
        command: request.command.clone(),
        arguments: request.arguments.clone(),
        skipped: skipped.map(|(_, service)| service.spec.name().to_owned()).collect(),
        run: run.map(|service| service.spec.name().to_owned()),
    }
}

fn orphans(request: &Request, cluster: &Cluster) -> Vec<Orphan> {
    let stack = &request.stack;
    let wanted = BTreeSet::from_iter(stack.services.values().map(|service| service.spec.name()));
    let inactive =
        BTreeSet::from_iter(stack.left_out.iter().map(|key| format!("{}_{key}", stack.name)));
    let others = cluster.services.iter().filter(|(name, _)| !wanted.contains(name.as_str()));
    let orphans = others.map(|(name, live)| {
        // A service that ran beside the revision, such as one of another profile, stays.
        let is_later =
            request.rollback.as_ref().is_some_and(|target| !target.has_seen(live.created));
        let fate = if inactive.contains(name) {
            Fate::Inactive
        } else if request.prune || is_later {
            Fate::Pruned
        } else {
            Fate::Stays
        };
        Orphan { name: name.clone(), deployed: Deployed::of(&live.spec), fate }
    });
    orphans.collect()
}

/// Stops if no node has all of a service's data. Its tasks would wait for good, and a job of
/// `compose run` would get an empty volume, which would become the current copy.
pub(crate) fn check_together(
    spec: &ServiceSpec,
    mounts: &[PlannedMount],
    survey: &Survey,
) -> Result<(), PlanError> {
    let with_data = spec.mounts().iter().filter(|mount| StorageKind::of(mount).holds_data());
    let targets = BTreeSet::from_iter(with_data.filter_map(|mount| mount.target.as_ref()));
    let existing = mounts.iter().filter(|mount| !mount.is_new).map(|mount| &mount.record);
    let mut placed = Vec::from_iter(existing.filter(|record| {
        record.service == spec.name()
            && targets.contains(&record.target)
            && !record.nodes.is_empty()
    }));
    // The remedy moves the later one: no host path, and rather a volume that no service has claimed.
    let is_in_use =
        |name: &str| survey.claims.iter().any(|claim| claim.name == name && claim.is_in_use);
    placed.sort_by_key(|record| {
        (record.data.host_path().is_none(), !is_in_use(record.data.as_str()))
    });
    let hostname = |record: &MountRecord| {
        let node = record.nodes.iter().find_map(|id| survey.nodes.get(id));
        node.map_or_else(|| "a removed node".to_owned(), |node| node.hostname.clone())
    };
    for (index, first) in placed.iter().enumerate() {
        let mut later = placed[index + 1..].iter();
        if let Some(second) = later.find(|other| other.nodes.is_disjoint(&first.nodes)) {
            return Err(PlanError::DataApart {
                service: spec.name().to_owned(),
                first: first.data.to_string(),
                first_node: hostname(first),
                second: second.data.to_string(),
                second_node: hostname(second),
            });
        }
    }
    Ok(())
}

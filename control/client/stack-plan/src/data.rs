//! Describes a request to the planner of the stack's data.
use crate::{Cluster, Request, Spec as _};
use shoal_bind_mounts::{Deployed, Fate, Orphan, Service, Source, Stack, SurveyRequest, Volume};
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
    Stack {
        name: stack.name.clone(),
        directory: request.directory.clone(),
        identity: request.identity.clone(),
        services: specs.map(|spec| Service::of(spec, cluster.spec_of(spec.name()))).collect(),
        sources: sources.collect(),
        project: stack.compose_name.clone(),
        is_of_files: request.is_of_files(),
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

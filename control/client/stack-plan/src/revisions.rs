//! Turns a plan into a revision, and a revision into a request.
use crate::{Action, Cluster, Plan, Request, Rollback, ServicePlan, Spec as _, by_hand::Reader};
use shoal_labels::RUN_OF;
use shoal_model::{
    DependencyKind, file_references,
    stacks::{Condition, MountRecord, Outcome, Revision, RevisionContent, RevisionService},
};
use shoal_stackfile::{TypedService, TypedStack};
use std::collections::{BTreeMap, BTreeSet};

impl Request {
    /// A rollback of the stack `name`.
    pub fn restoring(name: &str, revision: &Revision) -> Request {
        let RevisionContent { services, networks, .. } = &revision.content;
        let needs = services.iter().flat_map(|service| &service.needs);
        let awaited = needs.filter(|need| need.condition == Condition::Completed);
        let awaited = BTreeSet::from_iter(awaited.map(|need| &need.service));
        let mut stack = TypedStack {
            name: name.to_owned(),
            compose_name: revision.origin.project.clone(),
            networks: networks
                .iter()
                .map(|network| (network.name.clone(), network.clone()))
                .collect(),
            ..TypedStack::default()
        };
        let mut image_ids = BTreeMap::new();
        for RevisionService { name, spec, needs, image_id } in services.iter().cloned() {
            image_ids.extend(image_id.map(|id| (name.clone(), id)));
            let has_to_end = awaited.contains(&name);
            stack.order.push(name.clone());
            stack
                .services
                .insert(name, TypedService { spec, needs, has_to_end, ..TypedService::default() });
        }
        Request {
            stack,
            directory: revision.origin.directory.clone(),
            marks: revision.origin.marks.iter().flatten().cloned().collect(),
            rollback: Some(Rollback {
                number: revision.number,
                finished: revision.finished,
                image_ids,
            }),
            ..Request::default()
        }
    }
}

/// The services of the file that a request leaves as they are. A revision describes the whole stack,
/// so it repeats what the one before says about them.
#[derive(Default, Debug)]
pub(crate) struct Untouched {
    /// The keys of all services of the file, each after those that it waits for.
    order: Vec<String>,
    /// The full names of the untouched ones.
    names: BTreeSet<String>,
    /// The records of those that are deployed, by their keys.
    services: BTreeMap<String, RevisionService>,
    mounts: Vec<MountRecord>,
}

impl Untouched {
    pub(crate) fn of(request: &Request, cluster: &Cluster) -> Untouched {
        let mut untouched =
            Untouched { order: request.stack.order.clone(), ..Untouched::default() };
        for (key, service) in &request.stack.services {
            let name = service.spec.name();
            let is_skipped = !request.deploys(key) || request.run_of(key).is_some();
            let is_live = cluster.services.contains_key(name);
            let mut contents = cluster.revisions.iter().rev().map(|revision| &revision.content);
            if is_live
                && (is_skipped || request.keeps(key))
                && let Some((content, record)) = contents.find_map(|content| {
                    Some((content, content.services.iter().find(|record| record.name == *key)?))
                })
            {
                let mounts = content.mounts.iter().filter(|mount| mount.service == name);
                untouched.mounts.extend(mounts.cloned());
                untouched.services.insert(key.clone(), record.clone());
                untouched.names.insert(name.to_owned());
            } else if is_skipped {
                untouched.names.insert(name.to_owned());
            }
        }
        untouched
    }
}

impl Plan {
    /// The planned services without a job of `compose run`, which is no part of the stack.
    fn lasting(&self) -> impl Iterator<Item = &ServicePlan> {
        self.services.iter().filter(|service| service.spec.label(RUN_OF).is_none())
    }

    /// A command for some of the services records nothing unless it changes one.
    pub fn needs_revision(&self, request: &Request) -> bool {
        request.only.is_none()
            || self.lasting().any(|one| matches!(one.action, Action::Create | Action::Update))
    }

    /// What the cluster records about this deployment.
    pub fn content(&self) -> RevisionContent {
        let planned = self.lasting().map(|service| RevisionService {
            name: service.key.clone(),
            spec: service.spec.clone(),
            needs: service.needs.clone(),
            image_id: service.image_id.clone(),
        });
        let mut by_key =
            BTreeMap::from_iter(planned.map(|service| (service.name.clone(), service)));
        by_key.extend(self.untouched.services.clone());
        let mut services =
            Vec::from_iter(self.untouched.order.iter().filter_map(|key| by_key.get(key).cloned()));
        // A rollback would wait forever for a service that the revision lacks.
        for service in &mut services {
            service.needs.retain(|need| by_key.contains_key(&need.service));
        }
        let names = |kind| {
            let templates = services.iter().flat_map(|service| &service.spec.task_template);
            let of_kind = templates.flat_map(file_references).filter(|file| file.kind == kind);
            of_kind.map(|file| file.name.to_owned()).collect()
        };
        let mounts = self.data.mounts.iter().map(|mount| &mount.record);
        let mounts = mounts.filter(|mount| !self.untouched.names.contains(&mount.service));
        RevisionContent {
            networks: self.networks.clone(),
            secrets: names(DependencyKind::Secret),
            configs: names(DependencyKind::Config),
            mounts: mounts.chain(&self.untouched.mounts).cloned().collect(),
            services,
        }
    }

    /// Whether an earlier deployment of files has had this result, and so has explained it. Jobs may
    /// still run again.
    pub fn is_repetition(&self, request: &Request, cluster: &Cluster) -> bool {
        let is_from_docker = cluster.revisions.last().is_some_and(|last| {
            last.outcome == Outcome::Adopted && last.origin.directory.is_empty()
        });
        request.rollback.is_none()
            && !is_from_docker
            && self.steps.is_empty()
            && self
                .services
                .iter()
                .all(|service| matches!(service.action, Action::Keep | Action::Repeat))
    }

    /// Whether both the cluster and its last revision already have what is wanted. Running a job
    /// again is no change, but moving a hand-made setting into the file is one.
    pub fn is_unchanged(&self, cluster: &Cluster) -> bool {
        let Some(last) = cluster.revisions.last() else { return false };
        let recorded = &last.content.services;
        let recorded =
            BTreeMap::from_iter(recorded.iter().map(|service| (service.spec.name(), service)));
        let reader = Reader::new(cluster);
        self.steps.is_empty()
            && recorded.len() == self.services.len()
            && self.services.iter().all(|service| {
                matches!(service.action, Action::Keep | Action::Repeat)
                    && recorded.get(service.spec.name()).is_some_and(|before| {
                        before.needs == service.needs
                            && (before.image_id.is_none() || before.image_id == service.image_id)
                            && reader.is_same(&before.spec, &service.spec)
                    })
            })
    }
}

//! Turns a plan into a revision, and a revision into a request.
use crate::{Action, Cluster, Plan, Request, Rollback, Spec as _, by_hand::Reader};
use shoal_model::{
    DependencyKind, file_references,
    stacks::{Condition, Revision, RevisionContent, RevisionService},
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
            rollback: Some(Rollback {
                number: revision.number,
                finished: revision.finished,
                image_ids,
            }),
            ..Request::default()
        }
    }
}

impl Plan {
    /// What the cluster records about this deployment.
    pub fn content(&self) -> RevisionContent {
        let names = |kind| {
            let templates = self.services.iter().flat_map(|service| &service.spec.task_template);
            let of_kind = templates.flat_map(file_references).filter(|file| file.kind == kind);
            of_kind.map(|file| file.name.to_owned()).collect()
        };
        let services = self.services.iter().map(|service| RevisionService {
            name: service.key.clone(),
            spec: service.spec.clone(),
            needs: service.needs.clone(),
            image_id: service.image_id.clone(),
        });
        RevisionContent {
            services: services.collect(),
            networks: self.networks.clone(),
            secrets: names(DependencyKind::Secret),
            configs: names(DependencyKind::Config),
            mounts: self.data.mounts.iter().map(|mount| mount.record.clone()).collect(),
        }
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

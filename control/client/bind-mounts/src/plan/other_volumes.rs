//! Anonymous and named volumes, as far as a cluster treats them differently from one host.
use super::{Note, Planner, Weight};
use crate::{Service, groups::bound_directory, stack::target_of};
use shoal_labels::{ANONYMOUS, ANONYMOUS_OF, VOLUME_COPIES, VolumeCopies, word};
use shoal_model::{data::StorageKind, docker};

impl Planner<'_> {
    /// A deployed service keeps its behaviour: it may rely on a new image filling its volumes again.
    pub(super) fn anonymous_volumes(&mut self, service: &Service) {
        let given = service.labels.get(ANONYMOUS).or(service.deployed_label(ANONYMOUS)).cloned();
        // With `start-first`, two tasks would write the volume at once.
        let is_default = service.deployed.is_none() && !service.is_job && !service.starts_first;
        let value = given.or_else(|| is_default.then(|| "keep".to_owned()));
        let is_kept = value.as_ref().is_some_and(|value| word(value) == "keep");
        let is_anonymous =
            |mount: &&docker::Mount| StorageKind::of(mount) == StorageKind::Anonymous;
        for mount in service.mounts().iter().filter(|mount| !is_kept && is_anonymous(mount)) {
            let text = format!(
                "{}: the anonymous volume at {} starts empty in each new task; the service label \
                 {ANONYMOUS}=keep keeps what later tasks write",
                service.name,
                target_of(mount)
            );
            let weight =
                if value.is_some() || service.is_job { Weight::Detail } else { Weight::Warning };
            self.plan.notes.push(Note { weight, text });
        }
        self.change(service).labels.extend(value.map(|value| (ANONYMOUS, value)));
        let owner = service.labels.get(ANONYMOUS_OF).or(service.deployed_label(ANONYMOUS_OF));
        self.change(service).labels.extend(owner.map(|owner| (ANONYMOUS_OF, owner.clone())));
    }

    /// The managers decide whether the volumes already have separate copies.
    pub(super) fn label_copies(&mut self, service: &Service) {
        let all = self.facts.stack.data_with_one_copy(service);
        if all.iter().any(|data| !self.facts.is_on_server(data)) {
            self.change(service)
                .labels
                .insert(VOLUME_COPIES, VolumeCopies::One.as_str().to_owned());
        }
    }

    /// Neither Docker nor Shoal creates the directory of such a volume.
    pub(super) fn warn_of_missing_directories(&mut self, service: &Service) {
        let survey = self.facts.survey;
        let home = self.homes.get(&*service.name);
        let nodes =
            home.map_or_else(|| survey.suitable([&*service.name]), |it| [it.clone()].into());
        for path in service.mounts().iter().filter_map(bound_directory) {
            let lacking = &survey.lacking(path) & &nodes;
            if !lacking.is_empty() {
                let text = format!(
                    "{}: a volume is bound to {path}, so tasks fail on {}, where that is missing; \
                     create it there, or use a bind mount",
                    service.name,
                    survey.hostnames(&lacking)
                );
                self.plan.notes.push(Note { weight: Weight::Warning, text });
            }
        }
    }
}

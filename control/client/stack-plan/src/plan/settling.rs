//! Decides from a manager's previews which services are updated, and which get new tasks.
use super::{Action, Plan, ServicePlan, Step};
use crate::{
    Cluster, LiveService, Request, Spec as _, by_hand, changes, images, reference::made_name,
};
use shoal_common::short_id;
use shoal_labels::{MAY_FINISH, is_true};
use shoal_model::{
    Mode,
    previews::{Preview, Replaces},
};
use shoal_stackfile::IMAGE;
use std::collections::{BTreeMap, BTreeSet};

impl Plan {
    /// Completes the plan. `previews` are by the services' full names. A service without one is
    /// updated.
    pub fn settle(
        &mut self,
        request: &Request,
        cluster: &Cluster,
        previews: &BTreeMap<String, Preview>,
    ) {
        let owed = owed_restarts(cluster);
        let mut renewed = BTreeSet::new();
        let mut naming = Vec::new();
        for service in &mut self.services {
            let name = service.spec.name().to_owned();
            let live = cluster.services.get(&name);
            if let Some(preview) = previews.get(&name) {
                service.take_preview(preview, live);
                if live.is_none() || !request.keeps(&service.key) {
                    naming.extend(service.settle_image(request, preview, live));
                }
            }
            if let Some(live) = live {
                let mut restarting = service.needs.iter().filter(|need| need.restarts);
                let cause = restarting
                    .find(|need| renewed.contains(&need.service) || owed.contains(&*name));
                // A job runs again anyway, or at its times.
                if let Some(need) = cause
                    && !Mode::of(&live.spec).is_job()
                    && !live.spec.is_scheduled()
                {
                    service.change(format!("restart after {}", need.service));
                    service.restart_tasks(live);
                }
                if request.recreated.contains(&service.key) && !live.spec.is_scheduled() {
                    service.change("recreation".to_owned());
                    service.replace_tasks(live);
                }
                self.messages.changes.extend(service.run_again(request, live));
            }
            changes::of_service(service, previews.get(&name), request, cluster, &mut self.messages);
            tracing::debug!(service = name, action = ?service.action, fields = ?service.fields, "planned a service");
            if service.replaces == Replaces::All {
                renewed.insert(service.key.clone());
            }
        }
        self.steps.splice(..0, naming);
        self.messages.changes.splice(..0, changes::of_origin(&self.services, request, cluster));
        if self.services.iter().all(|service| service.action == Action::Keep) {
            self.steps.retain(|step| !matches!(step, Step::AwaitStop { .. }));
        }
        self.messages.warnings.extend(by_hand::warnings(&self.services, cluster));
    }
}

/// The services that an incomplete deployment was going to restart. Their dependencies may be
/// up to date by now.
fn owed_restarts(cluster: &Cluster) -> BTreeSet<&str> {
    let incomplete = cluster.revisions.last().filter(|last| !last.outcome.is_complete());
    let planned = incomplete.into_iter().flat_map(|last| &last.content.services);
    let owed = planned.filter(|service| {
        let present = cluster.spec_of(service.spec.name());
        present.is_some_and(|present| present.force_update() < service.spec.force_update())
    });
    owed.map(|service| service.spec.name()).collect()
}

impl ServicePlan {
    fn take_preview(&mut self, preview: &Preview, live: Option<&LiveService>) {
        self.remarks.extend(preview.messages.iter().cloned());
        let Some(live) = live else { return };
        self.fields.clone_from(&preview.fields);
        self.replaces = preview.replaces;
        if self.fields.is_empty() {
            let is_needed = preview.has_new_login || live.has_failed_update;
            self.action = if is_needed { Action::Repeat } else { Action::Keep };
        }
        if preview.has_new_login {
            self.fields.push("registry login".to_owned());
        }
    }

    /// The leader looks up a loaded image's tag only when an update replaces the tasks.
    fn settle_image(
        &mut self,
        request: &Request,
        preview: &Preview,
        live: Option<&LiveService>,
    ) -> Option<Step> {
        let Preview { loaded_image, running_image, .. } = preview;
        let has_same_name = live.is_some_and(|live| live.spec.image() == self.spec.image());
        let for_new_tasks = if has_same_name {
            loaded_image.as_ref().or(running_image.as_ref())
        } else {
            loaded_image.as_ref()
        };
        let unforced =
            if self.replaces == Replaces::All { for_new_tasks } else { running_image.as_ref() };
        if self.image_id.is_none() {
            self.image_id =
                if request.rollback.is_some() { unforced } else { for_new_tasks }.cloned();
        }
        let id = self.image_id.clone().filter(|id| Some(id) != unforced)?;
        self.change(format!("image {}", short_id(&id)));
        self.replaces = Replaces::All;
        if for_new_tasks != Some(&id) {
            let name = made_name(&request.stack.name, &self.key, &id);
            images::rename(&mut self.spec, &name);
            return Some(Step::NameImage { id, name });
        }
        if self.spec.is_scheduled() {
            // A forced update would start a run outside the schedule.
            self.spec.container_mut().labels.get_or_insert_default().insert(IMAGE.to_owned(), id);
        } else {
            self.replace_tasks(live?);
        }
        None
    }

    /// Each `docker compose up` starts a container again that has exited. Returns a note.
    fn run_again(&mut self, request: &Request, live: &LiveService) -> Option<String> {
        if self.spec.is_scheduled() || request.rollback.is_some() && !self.has_to_end {
            return None;
        }
        let is_job = Mode::of(&self.spec).is_job();
        let is_in_file = request.stack.services[&self.key].spec.label(MAY_FINISH).is_some();
        let has_finished = self.spec.label(MAY_FINISH).is_some_and(is_true)
            && !is_in_file
            && !live.tasks.is_empty()
            && live.tasks.iter().all(|task| !task.is_wanted);
        if !is_job && !self.has_to_end && !has_finished {
            return None;
        }
        if self.action == Action::Keep {
            self.action = Action::Repeat;
        }
        if !is_job {
            self.restart_tasks(live);
        }
        let name = self.spec.name();
        has_finished
            .then(|| format!("{name}: it has finished, and runs once more in this deployment"))
    }

    fn change(&mut self, what: String) {
        self.fields.push(what);
        if self.action != Action::Create {
            self.action = Action::Update;
        }
    }

    /// Gives it new tasks with the files of the present ones, unless those are replaced anyway.
    fn restart_tasks(&mut self, live: &LiveService) {
        let present = live.spec.force_update();
        if self.spec.force_update() == present {
            self.spec.set_force_update(present.saturating_add(self.spec.restart_step()));
        }
        self.replaces = Replaces::All;
    }

    fn replace_tasks(&mut self, live: &LiveService) {
        self.spec.set_force_update(live.spec.force_update().saturating_add(1));
        self.replaces = Replaces::All;
    }
}

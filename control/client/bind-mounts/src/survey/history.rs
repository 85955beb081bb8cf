//! Reads from the cluster's state which data a stack has had, and who else writes it.
use super::{Neighbour, NodeId, Owner, PastMount, Survey, SurveyRequest};
use crate::{
    Deployed, PathMap,
    past::{is_unfollowed, records_of},
    specs::image_of,
    stack::{by_target, target_of},
};
use shoal_labels::{CRONJOB_SCHEDULE, SCHEDULE};
use shoal_model::{
    Mode, RecordError, Service, State, TaskState,
    binds::mounts_of,
    data::{AnonymousOwner, CONVERSIONS, Danger, DangerKind, DataId, FORMER_OWNERS},
    docker::{MountType, ServiceSpec},
    protection::PROTECTIONS,
    stack_in,
    stacks::{history, of_project, running_stacks, services_of},
};
use std::collections::{BTreeMap, BTreeSet};

impl Survey {
    /// Starts a survey with what the cluster remembers. `sees` says whether the client may know of
    /// the service with a name. The request gains the data that nodes have to describe for that.
    pub fn of_history(
        state: &State,
        request: &mut SurveyRequest,
        sees: &dyn Fn(&str) -> bool,
    ) -> Result<Survey, RecordError> {
        let mut survey = Survey::default();
        let mut relatives = BTreeSet::from([request.stack.clone()]);
        let running = running_stacks(state);
        let sees_stack = |stack: &str| sees(&format!("{stack}_service"));
        for (stack, mut stored) in of_project(state, &request.project) {
            let mut origins = stored.revisions.iter().map(|revision| &revision.origin);
            let is_related = request
                .origin
                .as_ref()
                .is_none_or(|own| origins.any(|origin| own.continues(origin)));
            if !is_related && stack != request.stack {
                tracing::debug!(stack, "another project only has the same name");
                if !running.contains(stack) && sees_stack(stack) {
                    survey.namesakes.extend(last_mounts(state, stack)?);
                }
                continue;
            }
            relatives.insert(stack.to_owned());
            if sees_stack(stack) {
                stored.companions.retain(|other| sees_stack(other));
                survey.companions.insert(stack.to_owned(), stored.companions);
            }
        }
        let mut stacks = BTreeSet::from_iter(relatives.iter().map(String::as_str));
        stacks.retain(|stack| !survey.are_companions(stack, &request.stack));
        let mut last_images = BTreeMap::new();
        for stack in &stacks {
            let is_own = *stack == request.stack;
            let mut seen = BTreeSet::new();
            let revisions = history(state, stack)?.into_iter().rev();
            for (age, revision) in (1..).zip(revisions).filter(|(age, _)| is_own || *age == 1) {
                for record in revision.content.mounts {
                    let key = (record.service.clone(), record.target.clone(), record.data.clone());
                    if sees(&record.service) && seen.insert(key) {
                        let is_running = running.contains(stack);
                        survey.earlier.push(PastMount {
                            stack: (*stack).to_owned(),
                            is_running,
                            started: revision.started,
                            age,
                            image: revision.content.programs.get(&record.service).cloned(),
                            record,
                        });
                    }
                }
                if age == 1 {
                    last_images.extend(revision.content.programs);
                }
            }
        }
        survey.add_owners(state, &stacks, &last_images, sees)?;
        let earlier = survey.earlier.iter().map(|past| &past.record.data);
        let anonymous = survey.owners.iter().flat_map(|owner| &owner.volumes);
        earlier.chain(anonymous).for_each(|data| request.add(data));
        // Another image may declare other volumes.
        for image in survey.owners.iter().filter_map(|owner| owner.image.clone()) {
            request.wants_engines |= request.images.insert(image);
        }
        survey.add_conversions(state, request);
        if request.is_rollback {
            request.specs.iter_mut().for_each(|spec| survey.mount_present_volumes(state, spec));
        }
        let known = request.data();
        survey.protections = PROTECTIONS.values(state);
        survey.protections.retain(|record| known.has(&record.volume) && sees(&record.service));
        survey.add_neighbours(state, request, sees);
        Ok(survey)
    }

    /// Adds what the managers' rules say. `users` are the other stacks of each volume.
    pub fn add_dangers(
        &mut self,
        request: &mut SurveyRequest,
        mut dangers: Vec<Danger>,
        mut users: BTreeMap<DataId, BTreeSet<String>>,
        sees: &dyn Fn(&str) -> bool,
    ) {
        let known = request.data();
        dangers.retain(|danger| {
            let is_visible = match &danger.kind {
                DangerKind::SameProgram { stack, .. } => sees(&format!("{stack}_service")),
                _ => true,
            };
            let mounts = request.services.get(&danger.service).map_or(&[][..], mounts_of);
            is_visible
                && (known.has(&danger.data) || is_unfollowed(&danger.service, mounts, &danger.data))
        });
        // An empty volume endangers nothing, and only its node can tell.
        request.wants_engines |= !dangers.is_empty();
        self.dangers = dangers;
        let prefix = format!("{}_", request.project);
        users.retain(|volume, _| volume.starts_with(&prefix));
        self.foreign = users.into_keys().filter(|_| sees(&format!("{prefix}service"))).collect();
    }

    /// A rollback keeps today's data, so the rules have to be asked about that.
    fn mount_present_volumes(&self, state: &State, spec: &mut ServiceSpec) {
        let present = spec.name.as_deref().and_then(|name| state.service_named(name));
        let present = present.and_then(|service| service.spec.task_template.as_ref());
        let present = by_target(present.map_or(&[], mounts_of));
        let containers = spec.task_template.iter_mut().flat_map(|task| &mut task.container_spec);
        for mount in containers.flat_map(|container| &mut container.mounts).flatten() {
            let Some(mut data) = DataId::of_mount(mount) else { continue };
            for conversion in &self.conversions {
                if conversion.source == data {
                    data = conversion.volume.clone();
                }
            }
            let deployed = present.get(target_of(mount)).and_then(|mount| DataId::of_mount(mount));
            if let DataId::Volume(name) = deployed.unwrap_or(data) {
                mount.typ = Some(MountType::VOLUME);
                mount.source = Some(name);
            }
        }
    }

    fn add_owners(
        &mut self,
        state: &State,
        stacks: &BTreeSet<&str>,
        images: &BTreeMap<String, String>,
        sees: &dyn Fn(&str) -> bool,
    ) -> Result<(), RecordError> {
        let mut volumes: BTreeMap<AnonymousOwner, BTreeSet<_>> = BTreeMap::new();
        let descriptions = state.nodes.values().flat_map(|node| &node.description);
        for name in descriptions.flat_map(|description| &description.volumes) {
            let data = DataId::parse(name);
            if let Some(owner) = AnonymousOwner::of_data(&data) {
                volumes.entry(owner).or_default().insert(data);
            }
        }
        let mut add =
            |id: AnonymousOwner, service: &str, stack: Option<&str>, live: Option<&Service>| {
                if let Some(volumes) = volumes.remove(&id)
                    && let Some(stack) = stack.filter(|stack| stacks.contains(stack))
                    && sees(service)
                {
                    let service = service.to_owned();
                    self.owners.push(Owner {
                        image: live
                            .map(|live| image_of(&live.spec))
                            .or_else(|| images.get(&service).cloned()),
                        slot: id.first_slot(state, live)?,
                        id,
                        stack: stack.to_owned(),
                        service,
                        is_removed: live.is_none(),
                        volumes,
                    });
                }
                Ok::<(), RecordError>(())
            };
        for service in state.services.values() {
            if let Some(id) = AnonymousOwner::kept_by(service) {
                add(id, service.name(), stack_in(service.spec.labels.as_ref()), Some(service))?;
            }
        }
        let mut removed = FORMER_OWNERS.entries(state);
        removed.sort_by_key(|(_, former)| std::cmp::Reverse(former.removed));
        for (id, former) in removed {
            if let Some(id) = AnonymousOwner::parse(id) {
                add(id, &former.service, former.stack.as_deref(), None)?;
            }
        }
        Ok(())
    }

    fn add_conversions(&mut self, state: &State, request: &mut SurveyRequest) {
        let mut conversions = CONVERSIONS.values(state);
        conversions.sort_by_key(|conversion| conversion.began);
        let mut known = request.data();
        for mut conversion in conversions {
            if conversion.is_finished && known.meets(&conversion.source) {
                known.insert(&conversion.volume, ());
                request.add(&conversion.volume);
                conversion.services.clear();
                self.conversions.push(conversion);
            }
        }
    }

    fn add_neighbours(
        &mut self,
        state: &State,
        request: &SurveyRequest,
        sees: &dyn Fn(&str) -> bool,
    ) {
        let known: PathMap<()> = request.data();
        for service in state.services.values().filter(|service| may_write(state, service)) {
            let stack = stack_in(service.spec.labels.as_ref());
            let is_own = stack == Some(&request.stack);
            if request.services.contains_key(service.name()) || !sees(service.name()) {
                continue;
            }
            let deployed = Deployed::of(&service.spec);
            let tasks = state.tasks_of_service(&service.id).filter(|task| task.is_wanted());
            let nodes =
                BTreeSet::from_iter(tasks.filter_map(|task| task.node_id.clone().map(NodeId)));
            if is_own {
                self.orphan_nodes.insert(service.name().to_owned(), nodes);
                continue;
            }
            let Some(stack) = stack else { continue };
            for (mut record, _) in records_of(stack, service.name(), &deployed.mounts) {
                if record.is_writable && known.has(&record.data) {
                    record.nodes.clone_from(&nodes);
                    self.neighbours.push(Neighbour {
                        stack: stack.to_owned(),
                        is_same_project: false,
                        record,
                    });
                }
            }
        }
        let own = services_of(state, &request.stack);
        let idle = own.filter(|service| sees(service.name()) && !may_write(state, service));
        self.idle = idle.map(|service| service.name().to_owned()).collect();
    }
}

/// The mounts of a removed stack's last revision.
fn last_mounts(state: &State, stack: &str) -> Result<Vec<PastMount>, RecordError> {
    let Some(last) = history(state, stack)?.pop() else { return Ok(Vec::new()) };
    let mounts = last.content.mounts.into_iter().map(|record| PastMount {
        stack: stack.to_owned(),
        is_running: false,
        started: last.started,
        age: 1,
        image: last.content.programs.get(&record.service).cloned(),
        record,
    });
    Ok(mounts.collect())
}

/// Whether the service has a task that has not ended, or is going to get one.
fn may_write(state: &State, service: &Service) -> bool {
    let mode = service.mode();
    let is_scheduled = service
        .spec
        .labels
        .iter()
        .any(|labels| labels.contains_key(SCHEDULE) || labels.contains_key(CRONJOB_SCHEDULE));
    let gets_tasks = !mode.is_job() && !matches!(mode, Mode::Replicated { replicas: 0 });
    let mut tasks = state.tasks_of_service(&service.id);
    gets_tasks || is_scheduled || tasks.any(|task| task.status.state <= TaskState::Running)
}

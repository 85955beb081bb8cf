//! Collects the changes of one call. Each object is changed at most once.
use super::{MAX_CHANGES, kept_files::Holders};
use crate::{
    constraints::Constraint,
    liveness::has_lost,
    stale_nodes::StaleNodes,
    volumes::{ClaimEdits, anonymous, moves},
};
use shoal_model::{
    Availability, Change, MadeBy, Meta, Node, Object, ObjectKind, Service, State, Task, TaskState,
    TaskStatus, TaskTimes, Timestamp, checks::Readiness, docker,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How long the last state of a removed service's tasks can be seen.
const SHOWN_AFTER_END: Duration = Duration::from_secs(1);

/// A slot of a service. The orchestrator keeps one task in each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum SlotId<'a> {
    /// A numbered slot.
    Slot(u64),
    /// A node.
    Node(&'a str),
}

impl<'a> SlotId<'a> {
    pub(super) fn of(service: &Service, task: &'a Task) -> SlotId<'a> {
        match service.mode().is_global() {
            true => SlotId::Node(task.node_id.as_deref().unwrap_or_default()),
            false => SlotId::Slot(task.slot),
        }
    }
}

/// Parameters of a new task.
pub(super) struct NewTask<'a> {
    pub(super) slot_id: SlotId<'a>,
    /// The only node that it may run on, if the slot is not a node.
    pub(super) node: Option<&'a str>,
    pub(super) desired: TaskState,
    pub(super) not_before: Timestamp,
    pub(super) made_by: MadeBy,
    /// See [`Task::replaces`].
    pub(super) replaces: Option<&'a Task>,
    /// Restarts of the same specification in its slot, this one included.
    pub(super) restarts: u64,
    /// See [`TaskTimes::failing_since`].
    pub(super) failing_since: Option<Timestamp>,
    pub(super) expectation: Option<Box<shoal_model::Expectation>>,
}

impl NewTask<'_> {
    /// Has it wait for the ports that these tasks have served. One that has never run passes on what it inherited.
    pub(super) fn succeeding<'t>(
        self,
        earlier: impl IntoIterator<Item = &'t Task>,
        is_binding: bool,
    ) -> Self {
        let mut ports = BTreeSet::<u16>::new();
        let mut was_withdrawn = false;
        for task in earlier {
            let readiness = task.status.container.as_ref().and_then(|own| own.readiness);
            was_withdrawn |= match task.times.running {
                Some(_) => readiness == Some(Readiness::Withdrawn),
                None => task.succeeds_withdrawn_task(),
            };
            ports.extend(task.status.container.iter().flat_map(|container| &container.served));
            let inherited = task.expectation.iter().filter(|_| task.times.running.is_none());
            ports.extend(inherited.flat_map(|expectation| &expectation.ports));
        }
        let ports = Vec::from_iter(ports.into_iter().take(shoal_model::MAX_AWAITED_PORTS));
        let expectation = (!ports.is_empty() || was_withdrawn)
            .then(|| Box::new(shoal_model::Expectation { ports, is_binding, was_withdrawn }));
        NewTask { expectation, ..self }
    }
}

pub(super) struct Plan<'a> {
    pub(super) state: &'a State,
    /// By the state's time.
    pub(super) now: Timestamp,
    /// The time of day, which may be earlier.
    pub(super) wall: Timestamp,
    new_id: &'a mut dyn FnMut() -> String,
    changes: Vec<Change>,
    pub(super) claims: ClaimEdits,
    /// The tasks that have the kept files of the service that is being reconciled.
    pub(super) holders: Holders<'a>,
    touched: BTreeSet<String>,
    /// Services whose tasks were changed by a node's core. They are processed in the next call.
    unsettled: BTreeSet<String>,
    /// When the present subject may need changes without a change of the state.
    due: Option<Timestamp>,
    /// The last service with new tasks, and the specification that they share.
    template: Option<(String, Arc<docker::TaskSpec>)>,
    /// Present constraints of services; `None` if one is invalid.
    constraints: BTreeMap<&'a str, Option<Vec<Constraint>>>,
    /// Found when an update first asks.
    stale: Option<StaleNodes<'a>>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        state: &'a State,
        now: Timestamp,
        new_id: &'a mut dyn FnMut() -> String,
    ) -> Plan<'a> {
        Plan {
            state,
            now,
            wall: now,
            new_id,
            changes: Vec::new(),
            claims: ClaimEdits::default(),
            holders: Holders::default(),
            touched: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            due: None,
            template: None,
            constraints: BTreeMap::new(),
            stale: None,
        }
    }

    /// Claims come first: a task that has shown where its volume is may be deleted by this plan.
    pub(super) fn into_changes(self) -> Vec<Change> {
        let mut changes = self.claims.into_changes();
        changes.extend(self.changes);
        changes
    }

    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.due
    }

    /// Starts a new subject, which has its own due time.
    pub(super) fn reset_due(&mut self) {
        self.due = None;
    }

    pub(super) fn changes(&self) -> usize {
        self.changes.len() + self.claims.count()
    }

    /// Whether further changes have to wait for the next call.
    pub(super) fn is_full(&self) -> bool {
        self.changes.len() >= MAX_CHANGES
    }

    /// Number of changes that fit into this call.
    pub(super) fn remaining(&self) -> usize {
        MAX_CHANGES.saturating_sub(self.changes.len())
    }

    /// Whether the time `at` has come. If not, the present subject becomes due then.
    pub(super) fn is_due(&mut self, at: Timestamp) -> bool {
        if self.now >= at {
            return true;
        }
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
        false
    }

    pub(super) fn create(&mut self, service: &Service, new: NewTask<'_>) {
        let spec = self.template(service);
        self.create_from(service, spec, service.spec_version, new);
    }

    /// Creates a task with the specification of an earlier one.
    pub(super) fn create_like(&mut self, service: &Service, earlier: &Task, new: NewTask<'_>) {
        self.create_from(service, Arc::clone(&earlier.spec), earlier.spec_version, new);
    }

    fn create_from(
        &mut self,
        service: &Service,
        spec: Arc<docker::TaskSpec>,
        spec_version: u64,
        new: NewTask<'_>,
    ) {
        let id = (self.new_id)();
        let (slot, node, slot_name) = match new.slot_id {
            SlotId::Slot(slot) => (slot, new.node, slot.to_string()),
            SlotId::Node(node) => (0, Some(node), node.to_owned()),
        };
        let task = Task {
            name: format!("{}.{slot_name}.{id}", service.name()),
            id,
            meta: Meta::default(),
            service_id: service.id.clone(),
            slot,
            node_id: node.map(str::to_owned),
            kept_files: self.files_for(new.slot_id, &spec, new.failing_since),
            spec,
            spec_version,
            desired: new.desired,
            not_before: new.not_before,
            status: TaskStatus {
                state: TaskState::New,
                since: self.now,
                message: "created".to_owned(),
                err: String::new(),
                cause: None,
                container: None,
            },
            networks: Vec::new(),
            assigned_generic_resources: Vec::new(),
            host_ports: Vec::new(),
            host_addresses: None,
            empty_volumes: Vec::new(),
            lacks_addresses: false,
            made_by: new.made_by,
            restarts: new.restarts,
            replaces: new.replaces.map(|old| old.id.as_str().into()),
            expectation: new.expectation,
            job_iteration: service.iteration(),
            times: TaskTimes { failing_since: new.failing_since, ..TaskTimes::default() },
        };
        tracing::debug!(
            task = task.id,
            service = service.name(),
            slot,
            delay = ?task.not_before.since(self.now),
            reason = match task.made_by {
                MadeBy::Scale => "its slot has no task",
                MadeBy::Restart => "the previous task ended or lost its node",
                MadeBy::Update => "the previous task has an older specification",
                MadeBy::Rebalance => "the service is being rebalanced",
            },
            "creating a task"
        );
        self.changes.push(Change::Put(Object::Task(task.into())));
    }

    /// Creates the first task of a slot, which is to run at once.
    pub(super) fn fill(&mut self, service: &Service, slot_id: SlotId<'_>) {
        let first = NewTask {
            slot_id,
            node: None,
            desired: TaskState::Running,
            not_before: self.now,
            made_by: MadeBy::Scale,
            restarts: 0,
            failing_since: None,
            replaces: None,
            expectation: None,
        };
        self.create(service, first);
    }

    /// The service's template, shared by all its tasks.
    fn template(&mut self, service: &Service) -> Arc<docker::TaskSpec> {
        if let Some(shared) = self.state.template(&service.id, service.spec_version) {
            return shared.clone();
        }
        match &self.template {
            Some((id, template)) if *id == service.id => template.clone(),
            _ => {
                let template = Arc::new(service.spec.task_template.clone().unwrap_or_default());
                self.template = Some((service.id.clone(), template.clone()));
                template
            }
        }
    }

    /// Stops the task. It stays in the history if its node may know it.
    pub(super) fn retire(&mut self, task: &Task, reason: &'static str) {
        if logs_decisions() && task.desired < TaskState::Shutdown && !self.is_touched(task) {
            tracing::debug!(task = task.id, state = ?task.status.state, reason, "stopping a task");
        }
        if !task.is_assigned() {
            self.delete(task);
        } else if task.desired < TaskState::Shutdown {
            let now = self.now;
            self.change(task, |t| {
                t.desired = TaskState::Shutdown;
                t.times.stop_requested = t.times.ended.is_none().then_some(now);
            });
        }
    }

    /// Stops the task so that its slot can go to another node. That uses up no restart attempt.
    pub(super) fn stop_for_move(&mut self, task: &Task) {
        let now = self.now;
        self.change(task, |task| {
            task.desired = TaskState::Shutdown;
            task.times.stop_requested = Some(now);
            task.times.stopped_for_move = true;
        });
    }

    /// Removes the task: at once if it cannot be running, else after its end. A node that is down
    /// may still run it, so it keeps its addresses until the node reports or the task is orphaned.
    pub(super) fn remove(&mut self, task: &Task, reason: &'static str) {
        if logs_decisions() && task.desired != TaskState::Remove && !self.is_touched(task) {
            tracing::debug!(task = task.id, state = ?task.status.state, reason, "removing a task");
        }
        if !task.is_assigned() || self.node_of(task).is_none() || task.status.state.is_terminal() {
            self.delete(task);
        } else if task.desired != TaskState::Remove {
            self.change(task, |t| t.desired = TaskState::Remove);
        }
    }

    /// Removes a task whose service was removed. An ended one stays for a moment: `docker stack rm`
    /// compares a count of ended tasks with the tasks that are left, and would never return if all of
    /// them vanished between two of its requests.
    pub(super) fn remove_without_service(&mut self, task: &Task) {
        let ended = task.is_assigned() && task.status.state.is_terminal();
        if ended && task.desired != TaskState::Remove {
            self.change(task, |t| t.desired = TaskState::Remove);
        } else if !ended || self.is_due(task.meta.updated.after(SHOWN_AFTER_END)) {
            self.remove(task, "its service was removed");
        }
    }

    pub(super) fn delete(&mut self, task: &Task) {
        if self.touched.insert(task.id.clone()) {
            self.changes.push(Change::Delete(ObjectKind::Task, task.id.clone()));
        }
    }

    pub(super) fn change(&mut self, task: &Task, edit: impl FnOnce(&mut Task)) {
        if self.touched.insert(task.id.clone()) {
            let mut task = task.clone();
            edit(&mut task);
            self.changes.push(Change::Put(Object::Task(task.into())));
        }
    }

    /// Whether this call changes the task.
    pub(super) fn is_touched(&self, task: &Task) -> bool {
        self.touched.contains(&task.id)
    }

    /// Whether this call changes the service.
    pub(super) fn changes_service(&self, service: &Service) -> bool {
        self.touched.contains(&service.id)
    }

    /// Changes a task for another reason than its service.
    pub(super) fn change_outside_service(&mut self, task: &Task, edit: impl FnOnce(&mut Task)) {
        self.change(task, edit);
        self.unsettled.insert(task.service_id.clone());
    }

    pub(super) fn is_settled(&self, service: &str) -> bool {
        !self.unsettled.contains(service)
    }

    /// Lets later tasks find the anonymous volumes of a service that is scaled to zero.
    pub(super) fn record_slots(&mut self, service: &Service) {
        self.changes.extend(anonymous::record_slots(self.state, service));
    }

    pub(super) fn put_service(&mut self, service: Service) {
        if self.touched.insert(service.id.clone()) {
            self.changes.push(Change::Put(Object::Service(Arc::new(service))));
        }
    }

    pub(super) fn node_of(&self, task: &Task) -> Option<&'a Node> {
        self.state.nodes.get(task.node_id.as_ref()?)
    }

    /// Whether the task's node is removed, drained, or silent for too long.
    pub(super) fn is_lost(&self, task: &Task) -> bool {
        let service = self.state.services.get(&task.service_id);
        let is_gone = |node: &Node| match moves::awaits_move(self.state, service, task, node) {
            true => has_lost(service, node),
            false => is_invalid(service, node),
        };
        task.node_id.is_some() && self.node_of(task).is_none_or(is_gone)
    }

    /// Why an update does not replace this task now.
    pub(super) fn holds_update(&mut self, service: &Service, old: &Task) -> Option<String> {
        let state = self.state;
        self.stale.get_or_insert_with(|| StaleNodes::of(state)).holds_update(state, service, old)
    }

    /// Whether a node satisfies the present constraints of a service.
    pub(super) fn admits(&mut self, service: &'a Service, node: &Node) -> bool {
        let read = || {
            let placement = service.spec.task_template.as_ref()?.placement.as_ref();
            let texts = placement.and_then(|p| p.constraints.as_deref()).unwrap_or_default();
            texts.iter().map(|text| Constraint::parse(text).ok()).collect()
        };
        let constraints = self.constraints.entry(&service.id).or_insert_with(read);
        constraints.as_ref().is_some_and(|all| all.iter().all(|c| c.admits(node)))
    }

    /// Whether the task matches the present specification of its service.
    pub(super) fn is_current(&mut self, service: &'a Service, task: &Task) -> bool {
        task.spec_version == service.spec_version
            || service.placement_versions.contains(&task.spec_version)
                && self.node_of(task).is_some_and(|node| self.admits(service, node))
    }
}

fn logs_decisions() -> bool {
    tracing::enabled!(tracing::Level::DEBUG)
}

/// Whether the service's tasks on the node must be replaced on other nodes.
pub(super) fn is_invalid(service: Option<&Service>, node: &Node) -> bool {
    has_lost(service, node) || node.availability == Availability::Drain
}

//! Runs the leader's real calls and cores on the [`World`], and plays the nodes' agents.
use super::world::{FILE_SERVER, NODES, Place, World};
use crate::Spec as _;
use shoal_decisions::{
    anonymous, backups, calls, dangers, deletion, needs,
    protection::{self, Omission},
    volume_copies,
};
use shoal_model::{
    Change, NodeState, Object, RegistryAuth, Service, Task, TaskState,
    binds::{FilesImage, mounts_of, seed_of},
    data::{
        AnonymousOwner, DataId, DeletionRequest, LAST_SLOTS, Naming, NodeId, SlotNodes, StorageKind,
    },
    docker::{MountType, ServiceSpec},
    stacks::services_of,
};
use std::time::Duration;

/// Longer than the delays of restarts and updates.
const PAUSE: Duration = Duration::from_secs(20);
const MAX_STEPS: usize = 500;

impl World {
    /// Creates or updates a service as the API and the leader do.
    pub(super) fn put(&mut self, mut spec: ServiceSpec) -> Result<(), String> {
        // Networks do not matter for data, and the world has none.
        spec.task_template.get_or_insert_default().networks = None;
        let state = &self.state;
        let present = state.service_named(spec.name());
        let before = present.map(|service| &service.spec);
        protection::carry(state, before, &mut spec, Omission::Keeps)
            .map_err(|error| error.to_string())?;
        backups::check_labels(&spec).map_err(|error| error.to_string())?;
        dangers::check(state, &spec).map_err(|error| error.to_string())?;
        let auth = RegistryAuth::Present;
        let changes = if let Some(present) = present {
            let updated =
                calls::updated_service(state, present, Some(spec), auth, self.now(), |_| None);
            calls::replace_service(state, present, updated.map_err(|error| error.message)?)
        } else {
            let id = format!("s{}", state.version);
            let service = calls::new_service(state, id, spec, auth, self.now());
            let mut changes = self.any_first_slot(&service);
            changes.push(Change::Put(Object::Service(service.into())));
            changes
        };
        self.apply(changes);
        Ok(())
    }

    /// A single replica can be in any slot, since scaling down may have kept that one.
    fn any_first_slot(&self, service: &Service) -> Vec<Change> {
        let state = &self.state;
        let owner = AnonymousOwner::kept_by(service);
        let Some(owner) = owner.filter(|owner| !anonymous::exist(state, owner)) else {
            return Vec::new();
        };
        let slots = SlotNodes::from([(1 + state.version % 2, NodeId::default())]);
        LAST_SLOTS.put(state, owner.as_str(), &slots).unwrap()
    }

    pub(super) fn remove(&mut self, name: &str) {
        let id = &self.state.service_named(name).unwrap().id;
        self.apply(calls::remove_service(&self.state, id).unwrap());
    }

    pub(super) fn remove_stack(&mut self, stack: &str) {
        let services = services_of(&self.state, stack);
        let mut names = Vec::from_iter(services.map(|service| service.name().to_owned()));
        // Clients remove services in any order.
        if self.state.version.is_multiple_of(2) {
            names.reverse();
        }
        names.iter().for_each(|name| self.remove(name));
        self.settle();
    }

    /// What `compose down -v` does after it has removed the services.
    pub(super) fn delete_volumes(&mut self, request: &DeletionRequest) {
        let verdict = deletion::decide(&self.state, request).unwrap();
        self.apply_any(verdict.changes);
        for deletion in verdict.deletions.iter().filter(|deletion| deletion.kept.is_none()) {
            for copy in &deletion.copies {
                self.delete(&Place::new(&copy.node.0, &deletion.volume));
            }
        }
        self.settle();
    }

    /// `volume prune --all` on every node.
    pub(super) fn prune(&mut self) {
        for copy in volume_copies(&self.state) {
            let is_used = needs(&self.state, &copy.node_id).has_volume(&copy.name);
            if !is_used && !copy.protected && copy.state != "old" {
                self.delete(&Place::new(&copy.node_id, &copy.name));
            }
        }
        self.settle();
    }

    pub(super) fn delete(&mut self, place: &Place) {
        let mut node = self.state.nodes[&*place.node].clone();
        node.description.as_mut().unwrap().volumes.retain(|name| *name != place.name);
        self.apply(vec![Change::Put(Object::Node(node.into()))]);
        self.disks.remove(place);
    }

    /// Runs the cluster until nothing changes, even after a pause.
    pub(super) fn settle(&mut self) {
        let mut has_paused = false;
        for _ in 0..MAX_STEPS {
            let before = self.state.version;
            self.decide();
            self.run_agents();
            if self.state.version == before {
                self.apply_any(protection::plan(&self.state, &Default::default()));
            }
            if self.state.version > before {
                has_paused = false;
            } else if has_paused {
                return self.list_running();
            } else {
                self.waited += PAUSE;
                has_paused = true;
            }
        }
        panic!("the cluster never comes to rest");
    }

    fn decide(&mut self) {
        let version = self.state.version;
        let mut ids = (0..).map(|number| format!("t{version}-{number}"));
        let mut new_id = || ids.next().unwrap();
        let now = self.now();
        let changes = self.orchestrator.orchestrate(&self.state, now, &mut new_id);
        self.apply_any(changes);
        let now = self.now();
        let changes = self.allocator.allocate(&self.state, now);
        self.apply_any(changes);
        let now = self.now();
        let changes = self.scheduler.schedule(&self.state, now);
        self.apply_any(changes);
    }

    fn apply_any(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.apply(changes);
        }
    }

    fn run_agents(&mut self) {
        let open = self.state.tasks.values().filter(|task| {
            let node = task.node_id.as_ref().and_then(|id| self.state.nodes.get(id));
            task.is_assigned()
                && node.is_some_and(|node| node.status.state == NodeState::Ready)
                && !task.status.state.is_terminal()
                && task.status.state < task.desired
        });
        for mut task in Vec::from_iter(open.cloned()) {
            task.status.state = task.desired.min(TaskState::Shutdown);
            task.status.since = self.now();
            if task.status.state == TaskState::Running {
                task.times.running = Some(self.now());
                task.status.container.get_or_insert_default();
                self.start(&task);
            } else {
                self.mounted.remove(&task.id);
            }
            self.apply(vec![Change::Put(Object::Task(task.into()))]);
        }
    }

    fn start(&mut self, task: &Task) {
        let mut mounts = mounts_of(&task.spec).iter();
        let mount = mounts.find(|mount| mount.typ != Some(MountType::IMAGE)).unwrap();
        let service = &self.state.services[&*task.service_id];
        let data = match DataId::of_mount(mount) {
            Some(written) => Naming::of(written, service, task.slot).data().unwrap(),
            None => {
                let owner = AnonymousOwner::kept_by(service).unwrap();
                owner.volume(task.slot, mount.target.as_ref().unwrap())
            }
        };
        if StorageKind::of(mount).is_shared() {
            let place = Place::new(FILE_SERVER, &data);
            self.stored(&place);
            self.mounted.insert(task.id.clone(), place);
            return;
        }
        let place = Place::new(task.node_id.as_ref().unwrap(), &data);
        assert!(NODES.contains(&place.node.as_str()));
        let seed = seed_of(mount).and_then(FilesImage::parse);
        let seed = seed.map(|seed| (self.images[&seed.id].clone(), seed.id));
        let stored = self.create(&place, None);
        if let Some((tree, id)) = seed {
            stored.sent.merge_list(&id, &tree, &mut stored.files).unwrap();
        }
        self.mounted.insert(task.id.clone(), place);
    }

    /// Lets the tasks that have this anonymous volume report its first write.
    pub(super) fn report_write(&mut self, place: &Place) {
        let writers = self.mounted.iter().filter(|(_, mounted)| *mounted == place);
        let reports = writers.map(|(id, _)| {
            let mut task = self.state.tasks[id].clone();
            let container = task.status.container.get_or_insert_default();
            container.written_volumes = vec![place.name.clone()];
            Change::Put(Object::Task(task.into()))
        });
        if matches!(DataId::parse(&place.name), DataId::Anonymous(_)) {
            self.apply_any(reports.collect());
        }
    }

    /// Why the service's tasks without a node wait.
    pub(super) fn waits(&self, service: &str) -> Vec<String> {
        let id = &self.state.service_named(service).unwrap().id;
        let tasks = self.state.tasks_of_service(id);
        let waiting = tasks.filter(|task| task.is_wanted() && !task.is_assigned());
        waiting.map(|task| format!("{:?}: {}", task.status.state, task.status.err)).collect()
    }

    fn list_running(&mut self) {
        self.running.clear();
        for service in self.state.services.values() {
            let tasks = self.state.tasks_of_service(&service.id);
            let places = tasks.filter_map(|task| self.mounted.get(&task.id).cloned());
            self.running.insert(service.name().to_owned(), places.collect());
        }
    }
}

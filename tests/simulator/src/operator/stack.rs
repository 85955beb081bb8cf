//! The commands on the stack's services, like `control/api/server` and `control/manager/leader`.
use super::Site;
use shoal_decisions::{
    Revision,
    protection::{self, Omission},
    revise, roll_back,
};
use shoal_model::{Change, Object, ObjectKind, Service, docker};

pub(super) const STANDBY: &str = "shoal.standby";
pub(super) const BACKUP: &str = "shoal.backup";
const TAKEOVER: &str = "shoal.standby.takeover";
pub(super) const VOLUMES: [&str; 3] = ["rows", "wal", "own"];

fn from_file(name: &str, volumes: [&str; 2]) -> docker::ServiceSpec {
    let mount =
        |volume: &str| docker::Mount { source: Some(volume.to_owned()), ..Default::default() };
    let mut spec = docker::ServiceSpec { name: Some(name.to_owned()), ..Default::default() };
    let container =
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
    container.mounts = Some(volumes.map(mount).into());
    spec
}

fn set_label(spec: &mut docker::ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

impl Site {
    pub(super) fn deploy(&mut self, has_labels: bool) {
        let mut db = from_file("db", ["rows", "wal"]);
        if has_labels {
            self.protect(&mut db);
        }
        self.submit(db, Omission::Keeps);
        self.submit(from_file("side", ["rows", "own"]), Omission::Keeps);
    }

    fn protect(&mut self, spec: &mut docker::ServiceSpec) {
        set_label(spec, STANDBY, "10s");
        set_label(spec, BACKUP, "@daily");
        if self.rng.chance(300) {
            set_label(spec, TAKEOVER, "5m");
        }
        self.expected = [STANDBY, BACKUP].into();
    }

    pub(super) fn remove_stack(&mut self) {
        self.deleted_asleep = None;
        for service in Vec::from_iter(self.state.services.values().cloned()) {
            let mut changes = protection::before_removal(&self.state, &service);
            changes.push(Change::Delete(ObjectKind::Service, service.id));
            self.apply(changes);
        }
    }

    pub(super) fn label(&mut self) -> Option<()> {
        let mut spec = self.state.service_named("db")?.spec.clone();
        let label = *self.rng.pick(&[STANDBY, BACKUP])?;
        match self.rng.weighted(&[4, 1, 1]) {
            0 => self.protect(&mut spec),
            1 => set_label(&mut spec, label, "none"),
            _ => spec.labels.as_mut()?.retain(|name, _| !name.starts_with(label)),
        }
        self.submit(spec, Omission::Ends);
        Some(())
    }

    pub(super) fn roll_back(&mut self) -> Option<()> {
        self.store(roll_back(self.state.service_named("db")?, self.now)?);
        Some(())
    }

    pub(super) fn submit(&mut self, mut spec: docker::ServiceSpec, omission: Omission) {
        let present = self.state.service_named(spec.name.as_deref().unwrap_or_default());
        let carried =
            protection::carry(&self.state, present.map(|it| &it.spec), &mut spec, omission);
        for message in carried.expect("the services keep their volumes") {
            if message.contains("db no longer has a standby") {
                self.expected.remove(STANDBY);
            } else if message.contains("db no longer has backups") {
                self.expected.remove(BACKUP);
            }
        }
        let service = match present {
            Some(present) if present.spec.task_template != spec.task_template => {
                revise(present, spec, Revision::Tasks, self.now)
            }
            Some(present) => revise(present, spec, Revision::None, self.now),
            None => Service::new(format!("{:x}", self.rng.next()), spec, self.now),
        };
        self.store(service);
    }

    fn store(&mut self, service: Service) {
        let present = self.state.services.get(&service.id);
        let records = present.map(|it| protection::after_update(&self.state, it, &service));
        let mut changes = records.unwrap_or_default();
        changes.push(Change::Put(Object::Service(service.into())));
        self.apply(changes);
    }
}

//! Everyday commands that must take nothing down: prunes, scaling to zero and mistyped images.
use super::{Site, index_of, stack::VOLUMES};
use shoal_decisions::{needs, protection::Omission};
use shoal_model::{Change, Object, Task, TaskState, binds::mounts_of, docker};

const MISTYPED_IMAGE: &str = "postgers";
/// Only `db` mounts it.
const OWN_VOLUME: &str = "wal";

pub(super) fn is_mistyped(template: &docker::TaskSpec) -> bool {
    let container = template.container_spec.as_ref();
    container.is_some_and(|container| container.image.as_deref() == Some(MISTYPED_IMAGE))
}

fn mounts(template: &docker::TaskSpec, volume: &str) -> bool {
    mounts_of(template).iter().any(|mount| mount.source.as_deref() == Some(volume))
}

impl Site {
    /// The next deployment wakes the database and corrects its image.
    pub(super) fn do_routine(&mut self) {
        let Some(mut spec) = self.state.service_named("db").map(|db| db.spec.clone()) else {
            return;
        };
        match self.rng.weighted(&[1, 1, 10, 2, 86]) {
            0 => {
                self.note("db goes to sleep");
                spec.mode.get_or_insert_default().replicated.get_or_insert_default().replicas =
                    Some(0);
                self.submit(spec, Omission::Keeps);
            }
            1 => {
                self.note("db gets an image that cannot be pulled");
                let template = spec.task_template.get_or_insert_default();
                template.container_spec.get_or_insert_default().image =
                    Some(MISTYPED_IMAGE.to_owned());
                self.submit(spec, Omission::Keeps);
            }
            2 => (0..self.hosts.len()).for_each(|host| self.prune_all(host)),
            3 => self.delete_while_asleep(),
            _ => {}
        }
    }

    fn is_mounted(&self, host: usize, volume: &str) -> bool {
        self.tasks_on(host).iter().any(|task| mounts(&task.spec, volume))
    }

    /// `volume prune -af`.
    fn prune_all(&mut self, host: usize) {
        let needed = needs(&self.state, &host.to_string());
        for volume in VOLUMES {
            if self.is_mounted(host, volume) || needed.has_volume(volume) {
                continue;
            }
            if self.hosts[host].volumes.remove(volume).is_some() && self.home(volume) == Some(host)
            {
                self.violate("needs", format!("a prune has removed the current copy of {volume}"));
            }
        }
    }

    /// `volume rm`.
    fn delete_while_asleep(&mut self) {
        let claims = self.state.volume_claims(OWN_VOLUME);
        let is_known = claims.iter().all(|(claim, _)| claim.seen && claim.service == "db");
        let Some(host) = self.home(OWN_VOLUME).filter(|host| self.is_up(*host)) else { return };
        let is_asleep = !self.state.tasks.values().any(|task| mounts(&task.spec, OWN_VOLUME));
        if is_known && is_asleep && self.hosts[host].volumes.remove(OWN_VOLUME).is_some() {
            self.note("the volume of the sleeping db is deleted");
            self.deleted_asleep = Some(self.moment());
            self.hear();
        }
    }

    /// A task never creates a deleted volume again, unless the operator has chosen that.
    pub(super) fn check_mount(&mut self, host: usize, volume: &str) {
        if volume == OWN_VOLUME
            && self.deleted_asleep.take().is_some_and(|deleted| deleted > self.switched)
            && !self.hosts[host].volumes.contains_key(volume)
        {
            self.violate("needs", format!("db wakes with an empty {volume}"));
        }
    }

    /// The orchestrator stops no running task for an image that cannot be pulled.
    pub(super) fn check_stops(&mut self, changes: &[Change]) {
        let serves = |task: &Task| {
            task.is_wanted()
                && task.status.state == TaskState::Running
                && task.node_id.as_deref().is_some_and(|node| self.is_up(index_of(node)))
        };
        let is_wrong = changes.iter().any(|change| {
            let Change::Put(Object::Task(task)) = change else { return false };
            let service = self.state.services.get(&task.service_id);
            let template = service.and_then(|service| service.spec.task_template.as_ref());
            task.desired == TaskState::Shutdown
                && template.is_some_and(is_mistyped)
                && self.state.tasks.get(&task.id).is_some_and(serves)
        });
        if is_wrong {
            self.violate("updates", "db is stopped for an image that cannot be pulled".to_owned());
        }
    }
}

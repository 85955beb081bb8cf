//! The copies on each host, like `runtime/volumes`, and the start of tasks on them.
use super::{Place, name_of};
use crate::{
    node::{ContainerState, Up},
    stats::Count,
    world::World,
};
use shoal_decisions::starts::{Leaver, obstacle};
use shoal_model::{CopyMark, CopyStanding, NodeAssignment, NodeDescription, Task, TaskState};
use std::collections::BTreeMap;

/// A node's volumes, as it reports them.
pub(crate) type Marks = BTreeMap<&'static str, CopyMark>;

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct VolumeCopy {
    /// Each container leaves a number of its own. 0: empty.
    pub(crate) content: u64,
    pub(crate) mark: CopyMark,
}

impl VolumeCopy {
    /// Takes a word of the managers, unless it knows better. Returns whether it has.
    pub(crate) fn set_mark(&mut self, standing: CopyStanding, generation: u64) -> bool {
        let mark = &mut self.mark;
        if standing != CopyStanding::Disputed {
            let superseded = standing == CopyStanding::Superseded;
            if generation > mark.generation {
                (mark.generation, mark.superseded) = (generation, superseded);
                mark.copied = mark.copied.filter(|_| superseded);
            } else if (generation, superseded) != (mark.generation, mark.superseded) {
                return false;
            }
        }
        mark.standing = Some(standing);
        true
    }
}

pub(crate) fn volume_of(task: &Task) -> Option<&'static str> {
    task.spec.container_spec.as_ref()?.mounts.as_ref()?.first()?.source.as_deref().map(name_of)
}

pub(crate) fn describe(description: &mut NodeDescription, marks: &Marks) {
    description.volumes = marks.keys().map(|name| (*name).to_owned()).collect();
    description.volume_marks = Some(marks.values().copied().collect());
}

impl World {
    pub(crate) fn marks_of(&self, host: usize) -> Marks {
        let own = self.volumes.copies.iter().filter(|(place, _)| place.0 == host);
        own.map(|(place, copy)| (place.1, copy.mark)).collect()
    }

    pub(crate) fn report_volumes(&mut self, host: usize) {
        if let Some(conn) = self.agents[host].session().filter(|_| self.config.volumes) {
            self.send_up(conn, Up::Volumes(self.marks_of(host)));
        }
    }

    pub(crate) fn forget_standings(&mut self, host: usize) {
        let own = self.volumes.copies.iter_mut().filter(|(place, _)| place.0 == host);
        own.for_each(|(_, copy)| copy.mark.standing = None);
    }

    /// Changes a copy, which is made if there is none.
    pub(crate) fn edit_copy<T>(
        &mut self,
        place: Place,
        edit: impl FnOnce(&mut VolumeCopy) -> T,
    ) -> T {
        let before = self.volumes.copies.get(&place).map(|copy| copy.mark);
        let copy = self.volumes.copies.entry(place).or_default();
        let (result, copy) = (edit(copy), *copy);
        if before != Some(copy.mark) {
            self.trace.say(self.now, || format!("{place:?} is {copy:?}"));
            self.report_volumes(place.0);
        }
        result
    }

    /// The tasks that have a copy mounted, and whether their containers run already.
    pub(crate) fn writers(&self, (host, volume): Place) -> Vec<(&str, bool)> {
        let agent = &self.agents[host];
        let all = agent.containers.iter().filter_map(|(task, container)| {
            let runs = container.state == ContainerState::Running;
            let starts = agent.reported(task).is_some_and(|it| it.state == TaskState::Starting);
            (container.volume == Some(volume) && (runs || starts)).then_some((&**task, runs))
        });
        all.collect()
    }

    /// Mounts the volume of the task at this index, if it has one. Returns whether it may start.
    pub(crate) fn mount_volume(&mut self, host: usize, all: &NodeAssignment, at: usize) -> bool {
        let assigned = &all.tasks[at];
        let Some(volume) = volume_of(&assigned.task) else { return true };
        let place = (host, volume);
        let is_wanted = |id: &str| all.tasks.iter().any(|t| t.task.id == id && t.task.is_wanted());
        let leavers = self.writers(place).into_iter().filter(|(id, _)| !is_wanted(id));
        let leavers: Vec<Leaver> = leavers
            .map(|(id, runs)| Leaver {
                name: id.to_owned(),
                runs,
                volumes: vec![shoal_model::data::DataId::parse(volume)],
            })
            .collect();
        if obstacle(assigned, &leavers, |_| self.volumes.copies[&place].mark.superseded).is_some() {
            return false;
        }
        self.stats.add(Count::VolumesMounted);
        let (task, content) = (&assigned.task.id, self.next_serial());
        self.trace.say(self.now, || format!("{task} writes {content} to {place:?}"));
        self.check_one_writer(place, task, all.generation);
        self.check_newest(place, task, all.generation, content);
        self.edit_copy(place, |copy| (copy.content, copy.mark.copied) = (content, None));
        true
    }
}

//! Tasks that their node holds back, because a volume has lost its data there.
use super::{
    claims::is_live,
    mounts,
    placement::{Home, Volumes},
};
use shoal_model::{Change, Node, Object, State, Task, TaskState};

/// A task that waits on its node.
pub(crate) struct Held<'a> {
    pub(crate) task: &'a Task,
    pub(crate) node: &'a Node,
    /// Never empty.
    pub(crate) volumes: &'a [String],
}

impl<'a> Held<'a> {
    pub(crate) fn of(state: &'a State, task: &'a Task) -> Option<Held<'a>> {
        if !is_live(task) || task.status.state >= TaskState::Starting {
            return None;
        }
        let node = state.nodes.get(task.occupied_node()?)?;
        let volumes = node.volumes_awaited_by(&task.id);
        (!volumes.is_empty()).then_some(Held { task, node, volumes })
    }

    pub(super) fn release(&self, volume: &str) -> Change {
        Change::Put(Object::Task(without_data(self.task, volume).into()))
    }

    /// Whether it was placed by a claim whose volume was already gone. Its successor waits without a
    /// node, so that a recovery can choose any.
    pub(super) fn is_misplaced(&self, state: &State, volumes: &Volumes<'_>) -> bool {
        let task = self.task;
        let Some(service) = state.services.get(&task.service_id) else { return false };
        mounts::of_task(state, service, task).into_iter().any(|(name, mounted)| {
            !task.empty_volumes.iter().any(|empty| empty == name.as_str())
                && matches!(volumes.home(service, task, &name, mounted), Some(Home::MissingOn(_)))
        })
    }
}

pub(super) fn all_held(state: &State) -> impl Iterator<Item = Held<'_>> {
    let has_some =
        |node: &&Node| node.description.iter().any(|said| !said.awaited_volumes.is_empty());
    let tasks =
        state.nodes.values().filter(has_some).flat_map(|node| state.tasks_of_node(&node.id));
    tasks.filter_map(|task| Held::of(state, task))
}

pub(super) fn held_for<'a>(state: &'a State, volume: &str) -> impl Iterator<Item = Held<'a>> {
    all_held(state).filter(move |held| held.volumes.iter().any(|name| name == volume))
}

/// Lets the tasks that wait for this volume on their nodes start without its data. Also returns one
/// of these nodes, or `None` if no task waits.
pub(super) fn release<'a>(state: &'a State, volume: &str) -> Option<(Vec<Change>, &'a Node)> {
    let waiting = Vec::from_iter(held_for(state, volume));
    let changes = waiting.iter().map(|held| held.release(volume));
    Some((changes.collect(), waiting.first()?.node))
}

/// The permission ends with the task, so it never covers a later loss.
pub(super) fn without_data(task: &Task, volume: &str) -> Task {
    let mut task = task.clone();
    if !task.empty_volumes.iter().any(|name| name == volume) {
        task.empty_volumes.push(volume.to_owned());
    }
    task
}

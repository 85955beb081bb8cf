//! Finds a user of a network, which prevents the network's removal.
use crate::spec::network_of;
use shoal_model::{
    ContainerAttachment, Network, Service, State, Task, TaskState, attachments, docker,
};

/// A user of a network.
#[derive(Clone, Copy, Debug)]
pub enum NetworkUser<'a> {
    /// A service that is attached to it.
    Service(&'a Service),
    /// A wanted task on it, although no service's present specification names the network. The task
    /// has no service, or was made before an update of its service.
    Task(&'a Task),
    /// A single container.
    Container(&'a ContainerAttachment),
}

/// A user of the network, if there is one. Stopping tasks and those of removed services do not
/// count. They keep the network until they have ended.
pub fn network_user<'a>(state: &'a State, network: &Network) -> Option<NetworkUser<'a>> {
    let named = |a: &docker::NetworkAttachmentConfig| {
        network_of(state, a).is_some_and(|n| n.id == network.id)
    };
    let services = &mut state.services.values();
    if let Some(service) = services.find(|s| attachments(&s.spec).iter().any(named)) {
        return Some(NetworkUser::Service(service));
    }
    state.addresses_held(&network.id)?;
    let mut containers = state.nodes.values().flat_map(|node| &node.attachments);
    let on_it = |c: &&ContainerAttachment| c.networks.iter().any(|at| at.network_id == network.id);
    if let Some(container) = containers.find(on_it) {
        return Some(NetworkUser::Container(container));
    }
    let stays = |t: &&Task| {
        t.desired <= TaskState::Running
            && !t.status.state.is_terminal()
            && (t.service_id.is_empty() || state.services.contains_key(&t.service_id))
    };
    let on_it = |t: &&Task| t.networks.iter().any(|at| at.network_id == network.id);
    state.tasks.values().filter(stays).find(on_it).map(NetworkUser::Task)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::{Change, ObjectKind};

    #[test]
    fn a_stopping_task_does_not_use_its_network() {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        world.service("web", 1, &["app"], |_| {});
        world.run();
        let used = |world: &World| {
            let network = &world.state.networks["net-app"];
            network_user(&world.state, network).is_some()
        };
        assert!(used(&world));
        world.apply(vec![Change::Delete(ObjectKind::Service, "svc-web".to_owned())]);
        world.settle();
        let states: Vec<TaskState> = world.tasks("web").iter().map(|t| t.status.state).collect();
        assert_eq!(states, [TaskState::Running], "its node has not stopped it yet");
        assert!(!used(&world));
    }
}

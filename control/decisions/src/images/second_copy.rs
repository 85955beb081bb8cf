//! Chooses the node for the second copy of an image whose registry may stop serving it.
use super::{ImageDirectory, Name};
use crate::{constraints::architecture, volumes::Constraints};
use shoal_model::{Availability, Node, NodeState, Service, State};

/// The image survives the loss of any one node.
const COPIES: usize = 2;

impl ImageDirectory {
    /// The nodes that could keep the next copy of a service's image, best first. Empty if it needs
    /// none. `name` is the name that nodes report. Only `leader` can pull from the registry.
    pub fn copy_targets<'a>(
        &self,
        state: &'a State,
        service: &Service,
        name: &str,
        leader: &str,
    ) -> Vec<&'a Node> {
        let names = self.names.range((name.to_owned(), String::new())..);
        let names = Vec::from_iter(names.map(|(key, _)| key).take_while(|(of, _)| of == name));
        if names.is_empty() {
            // A task is about to pull the image, but a job may first run after its login has expired.
            let has_task = state
                .tasks_of_service(&service.id)
                .any(|task| task.is_wanted() && task.is_assigned());
            return if has_task { Vec::new() } else { Vec::from_iter(state.nodes.get(leader)) };
        }
        let mut targets =
            Vec::from_iter(names.into_iter().flat_map(|name| self.lacking(state, name, leader)));
        let constraints = Constraints::of(service);
        targets.sort_by_key(|node| {
            let can_run = node.availability == Availability::Active && constraints.admit(node);
            (!self.nodes[&node.id].manager, !can_run)
        });
        targets
    }

    /// The connected nodes of the image's architecture that lack it, unless two nodes have it.
    fn lacking<'a>(&self, state: &'a State, name: &Name, leader: &str) -> Vec<&'a Node> {
        let (_, of_image) = name;
        let ready =
            state.nodes.values().filter(|node| is_ready(node) && self.nodes.contains_key(&node.id));
        let suitable = ready.filter(|node| {
            node.description
                .as_ref()
                .is_some_and(|host| architecture(&host.architecture) == architecture(of_image))
        });
        let Some((version, _)) = self.version_of(name) else {
            // Only workers have the tag, and no node trusts a worker's tags.
            return suitable.filter(|node| node.id == leader).collect();
        };
        let holders =
            self.holders_of(&version.image).filter(|id| state.nodes.get(*id).is_some_and(is_ready));
        let holders = Vec::from_iter(holders.take(COPIES));
        if holders.len() == COPIES {
            return Vec::new();
        }
        suitable.filter(|node| !holders.contains(&node.id.as_str())).collect()
    }
}

fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HeldImage, testing::World};

    const PINNED: &str = "ghcr.io/team/app@sha256:d";
    const PULLED_TAG: &str = "~ghcr.io/team/app:1";

    /// `m` is the leader, and `arm` has another architecture.
    fn targets(name: &str, replicas: i64, holders: &[&str]) -> String {
        let mut world = World::new();
        let mut directory = ImageDirectory::default();
        for id in ["a", "arm", "b", "m"] {
            world.node(id);
            let machine = if id == "arm" { "aarch64" } else { "x86_64" };
            world.set_node(id, |node| {
                node.description.as_mut().unwrap().architecture = machine.into()
            });
            directory.handle_join(id, id == "m");
        }
        let image = HeldImage {
            id: "i".into(),
            names: vec![name.into()],
            since: 0,
            architecture: "amd64".into(),
        };
        for holder in holders {
            directory.handle_images(holder, "addr".into(), vec![image.clone()], &[]);
        }
        world.service("app", replicas, &[], |_| {});
        world.run();
        let targets = directory.copy_targets(&world.state, world.of("app"), name, "m");
        Vec::from_iter(targets.iter().map(|node| node.id.as_str())).join(" ")
    }

    #[test]
    fn a_single_copy_goes_to_a_manager_or_else_to_a_worker_of_its_architecture() {
        assert_eq!(targets(PINNED, 1, &["a"]), "m b");
        assert_eq!(targets(PINNED, 1, &["m"]), "a b");
        assert_eq!(targets(PINNED, 1, &["a", "b"]), "");
    }

    #[test]
    fn the_leader_pulls_an_image_that_no_task_is_going_to_pull() {
        assert_eq!(targets(PINNED, 0, &[]), "m");
        assert_eq!(targets(PINNED, 1, &[]), "");
    }

    #[test]
    fn the_leader_pulls_a_tag_that_only_workers_have() {
        assert_eq!(targets(PULLED_TAG, 2, &["a", "b"]), "m");
        assert_eq!(targets(PULLED_TAG, 1, &["a", "m"]), "");
    }
}

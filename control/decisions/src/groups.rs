//! Keeps the services of a placement group on one node.
//!
//! A node *suits* a service if it takes tasks, meets the service's requirements and has its data.
//! Among the nodes that suit all members, the group takes its home node, or else the node of its
//! oldest task. If no node suits all members, only those that share a network stay together.
//!
//! A group never overrules a volume: tasks without data follow those with data. Nothing is stored,
//! so the scheduler and the orchestrator work the node out in the same way.
use crate::{
    filters::{Filters, takes_tasks},
    protection::{check_task, newest_task},
    schedules::label,
    volumes::{Placement, Volumes, Wait},
};
use shoal_labels::{PLACEMENT_GROUP, PLACEMENT_HOME};
use shoal_model::{Node, PlacementGroup, Service, SharedNetwork, State, Task};
use std::{cell::OnceCell, collections::BTreeMap};

/// The groups of one state.
pub(crate) struct Groups<'a> {
    state: &'a State,
    members: OnceCell<BTreeMap<PlacementGroup<'a>, Vec<&'a Service>>>,
    /// The nodes that members were given since, by the service's id.
    placed: BTreeMap<&'a str, &'a Node>,
}

impl<'a> Groups<'a> {
    pub(crate) fn of(state: &'a State) -> Groups<'a> {
        Groups { state, members: OnceCell::new(), placed: BTreeMap::new() }
    }

    /// Notes that the task was given this node, so that its group follows it.
    pub(crate) fn place(&mut self, task: &'a Task, node: &'a Node) {
        if self.members.get().is_some() {
            self.placed.insert(&task.service_id, node);
        }
    }

    /// Narrows the nodes that a task's volumes allow to those of its group.
    pub(crate) fn placement(&self, volumes: &Volumes<'a>, task: &Task) -> Placement<'a> {
        let by_data = volumes.by_data(task);
        let Some(service) = self.state.services.get(&task.service_id) else { return by_data };
        let members = self.members(service);
        let waits_for_data = match &by_data {
            Placement::Waits(_) => true,
            Placement::On(nodes, _) => !nodes.iter().any(|node| takes_tasks(node)),
            Placement::Anywhere | Placement::Preferably(_) => false,
        };
        if members.is_empty() || waits_for_data || service.mode().is_global() {
            return by_data;
        }
        let mut nodes = self.nodes_for(volumes, service, members);
        nodes.retain(|node| by_data.allows(node));
        if let Some(wait) = self.network_wait(volumes, service, task, &nodes) {
            return Placement::Waits(wait);
        }
        match by_data {
            _ if nodes.is_empty() => by_data,
            Placement::On(_, names) => Placement::On(nodes, names),
            _ => Placement::Preferably(nodes),
        }
    }

    /// Whether a task that has a node belongs on another one, which has room for it.
    pub(crate) fn is_misplaced(
        &self,
        volumes: &Volumes<'a>,
        service: &'a Service,
        task: &Task,
    ) -> bool {
        let [node] = self.nodes_for(volumes, service, self.members(service))[..] else {
            return false;
        };
        task.node_id.as_ref() != Some(&node.id)
            && volumes.by_data(&task.with_current_spec(service)).allows(node)
            && check_task(self.state, service, task, node).is_ok()
    }

    /// The other services that use the same network namespace.
    pub(crate) fn partners(&self, service: &'a Service) -> Vec<&'a Service> {
        let members = self.members(service).iter().copied();
        members.filter(|it| it.id != service.id && owner_name(it) == owner_name(service)).collect()
    }

    fn members(&self, service: &'a Service) -> &[&'a Service] {
        let Some(group) = PlacementGroup::of(&service.spec) else { return &[] };
        let all = self.members.get_or_init(|| by_group(self.state.services.values()));
        all.get(&group).map_or(&[], Vec::as_slice)
    }

    /// The nodes for a member's tasks. Empty if the group has none to offer.
    fn nodes_for(
        &self,
        volumes: &Volumes<'a>,
        service: &'a Service,
        members: &[&'a Service],
    ) -> Vec<&'a Node> {
        let for_all = self.choose(members, self.suitable(volumes, members));
        let mut sharing = self.partners(service);
        if sharing.is_empty() {
            return for_all;
        }
        let owner = sharing.iter().copied().find(|other| other.name() == owner_name(service));
        sharing.push(service);
        let suitable = self.suitable(volumes, &sharing);
        // The owner may have found no room with the rest of the group.
        match self.occupied(owner.as_slice(), &suitable) {
            Some(node) => vec![node],
            None if for_all.is_empty() => self.choose(&sharing, suitable),
            None => for_all,
        }
    }

    fn suitable(&self, volumes: &Volumes<'a>, services: &[&'a Service]) -> Vec<&'a Node> {
        let mut nodes = Vec::from_iter(self.state.nodes.values().filter(|node| takes_tasks(node)));
        let mut preferences = Vec::new();
        for service in services {
            let Some(newest) = newest_task(self.state, service) else { continue };
            let task = &*newest.with_current_spec(service);
            let requirements = Filters::of(self.state, task).requirements;
            let by_data = volumes.by_data(task);
            // Data that is on its way, or still to be created, says nothing about the node.
            let is_open = matches!(by_data, Placement::Waits(_));
            nodes.retain(|node| {
                requirements.refusal(node).is_none() && (is_open || by_data.allows(node))
            });
            if let Placement::Preferably(preferred) = by_data {
                preferences.push(preferred);
            }
        }
        // The node for a new volume was chosen with members in mind that may not exist yet. So it
        // comes before the group's home.
        for preferred in preferences {
            let is_preferred = |node: &&Node| preferred.iter().any(|other| other.id == node.id);
            if nodes.iter().any(is_preferred) {
                nodes.retain(is_preferred);
            }
        }
        nodes
    }

    /// The one node that these services have among the suitable ones, or else all of them.
    fn choose(&self, services: &[&'a Service], suitable: Vec<&'a Node>) -> Vec<&'a Node> {
        let home = home(services);
        let home = suitable.iter().copied().find(|node| Some(node.hostname()) == home);
        home.or_else(|| self.occupied(services, &suitable)).map_or(suitable, |node| vec![node])
    }

    /// Among `nodes`, the one with the oldest task of these services.
    fn occupied(&self, services: &[&'a Service], nodes: &[&'a Node]) -> Option<&'a Node> {
        let find = |id: &str| nodes.iter().copied().find(|node| node.id == id);
        let tasks = services.iter().flat_map(|service| placed_tasks(self.state, service));
        let tasks = tasks.filter_map(|task| Some((task, find(task.occupied_node()?)?)));
        let oldest = tasks.min_by_key(|(task, _)| (task.meta.created, &task.id));
        let new = || services.iter().find_map(|it| find(&self.placed.get(it.id.as_str())?.id));
        oldest.map(|(_, node)| node).or_else(new)
    }

    /// Why a task cannot join another service's network on any of these nodes.
    fn network_wait(
        &self,
        volumes: &Volumes<'a>,
        service: &'a Service,
        task: &Task,
        nodes: &[&'a Node],
    ) -> Option<Wait> {
        let owner = SharedNetwork::of(&task.spec)?.owner;
        let wait = |why: &str, remedy: &str| Wait {
            what: format!("the service shares the network of {owner}, but {why}"),
            remedy: remedy.to_owned(),
        };
        if self.members(service).iter().all(|member| member.name() != owner) {
            return Some(wait(&format!("no such service has its label {PLACEMENT_GROUP}"), ""));
        }
        let refusals = nodes.iter().map(|node| check_task(self.state, service, task, node).err());
        if let Some(refusal) = refusals.collect::<Option<Vec<String>>>()?.first() {
            return Some(wait(refusal, "make room on that node"));
        }
        let places = self.partners(service).into_iter().chain([service]).map(|member| {
            let nodes = self.suitable(volumes, &[member]);
            let hosts = shoal_model::some_of(nodes.iter().map(|node| node.hostname()));
            format!("{} can run on {}", member.name(), hosts.as_deref().unwrap_or("no node"))
        });
        Some(wait(
            &format!("no node can run all of them ({})", Vec::from_iter(places).join("; ")),
            "they need one node with Shoal 0.5 or later that meets their constraints and has \
             their devices and data: `shoal volume move VOLUME NODE` brings data there",
        ))
    }
}

pub(crate) fn by_group<'a>(
    services: impl Iterator<Item = &'a Service>,
) -> BTreeMap<PlacementGroup<'a>, Vec<&'a Service>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for service in services {
        if let Some(group) = PlacementGroup::of(&service.spec) {
            groups.entry(group).or_default().push(service);
        }
    }
    groups
}

/// The host name of the node that these services prefer.
pub(crate) fn home<'a>(services: &[&'a Service]) -> Option<&'a str> {
    services.iter().filter_map(|service| label(&service.spec, PLACEMENT_HOME)).min()
}

/// The wanted tasks for which the scheduler has chosen a node.
pub(crate) fn placed_tasks<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_of_service(&service.id).take_while(|_| !service.mode().is_global());
    tasks.filter(|task| task.is_wanted() && task.occupied_node().is_some())
}

/// The service whose network namespace this one uses, which may be itself.
fn owner_name(service: &Service) -> &str {
    SharedNetwork::of_service(&service.spec).map_or(service.name(), |shared| shared.owner)
}

#[cfg(test)]
mod tests;

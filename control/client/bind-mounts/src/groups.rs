//! Chooses one node for the services that share data, directly or through a third service.
//!
//! The scheduler cannot do that, because `depends_on` creates the services one after the other. All
//! groups of a stack prefer the same node, so that a later service can mount all their data.
use crate::{
    NodeId, PlanError, Replicas, Service,
    objection::listed,
    sites::Site,
    storage::{Bind, Facts, Storage},
    survey::Nodes,
};
use shoal_files::PathKind;
use shoal_labels::{FIRST_NODE, PLACEMENT_GROUP, PLACEMENT_HOME};
use shoal_model::{
    data::{DataId, StorageKind},
    docker,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
};

/// The node of each service that belongs to a group.
pub(crate) type Homes<'a> = BTreeMap<&'a str, NodeId>;

/// Where a stack's services go.
#[derive(Default)]
pub(crate) struct Places<'a> {
    pub(crate) homes: Homes<'a>,
    /// The node for each service's new volumes. The scheduler overrides it if the task does not fit.
    pub(crate) first_nodes: Homes<'a>,
}

/// How many groups suit a node, and how many have chosen it so far.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Popularity {
    chosen: usize,
    suited: usize,
}

#[derive(Default)]
struct Group<'a, 's> {
    services: BTreeSet<&'a str>,
    sites: Vec<&'s Site<'a>>,
    volumes: BTreeSet<String>,
    has_seeded_volume: bool,
}

impl<'a> Facts<'a> {
    pub(crate) fn places(
        &self,
        binds: &[Bind<'a>],
        sites: &[Site<'a>],
    ) -> Result<Places<'a>, PlanError> {
        let has_copies = binds.iter().any(|bind| matches!(bind.storage, Storage::Sent(_)));
        let with_originals = if has_copies { self.node_with_originals() } else { None };
        // Placement groups are only a wish, and give way to where the data is.
        let place = |by_labels| self.place(self.groups(binds, sites, by_labels), with_originals);
        place(true).or_else(|_| place(false))
    }

    /// `favourite` wins among nodes that suit the groups equally.
    fn place(
        &self,
        groups: Vec<Group<'a, '_>>,
        favourite: Option<&NodeId>,
    ) -> Result<Places<'a>, PlanError> {
        let mut popularity: BTreeMap<NodeId, Popularity> = BTreeMap::new();
        let mut open = Vec::new();
        for group in groups {
            let candidates = self.candidates(&group)?;
            for node in &candidates {
                popularity.entry(node.clone()).or_default().suited += 1;
            }
            open.push((group, candidates));
        }
        // The groups with the least choice go first, and the others follow them.
        open.sort_by_key(|(group, candidates)| (candidates.len(), group.sites.is_empty()));
        let mut places = Places::default();
        for (group, candidates) in open {
            let node = self.choose(&group, &candidates, &popularity, favourite);
            tracing::debug!(?group.services, ?node, "chose the node for services that share data");
            let Some(node) = node else { continue };
            popularity.entry(node.clone()).or_default().chosen += 1;
            let placed = group.services.iter().map(|service| (*service, node.clone()));
            if !self.is_alone(&group) {
                places.homes.extend(placed.clone());
            }
            places.first_nodes.extend(placed);
        }
        Ok(places)
    }

    /// Whether the group is one service that any node would serve equally well.
    fn is_alone(&self, group: &Group<'a, '_>) -> bool {
        group.services.len() < 2
            && group.sites.is_empty()
            && !group.has_seeded_volume
            && !group.volumes.iter().any(|volume| self.is_adopted(volume))
            && self.bound_directories(group).is_empty()
    }

    fn groups<'s>(
        &self,
        binds: &[Bind<'a>],
        sites: &'s [Site<'a>],
        by_labels: bool,
    ) -> Vec<Group<'a, 's>> {
        let mut links = Vec::from_iter(sites.iter().map(|site| Group {
            services: site.services.clone(),
            sites: vec![site],
            ..Group::default()
        }));
        let mut by_volume: BTreeMap<String, Group<'a, 's>> = BTreeMap::new();
        for bind in binds.iter().filter(|bind| bind.service.replicas != Replicas::Global) {
            for root in self.roots_of(bind) {
                let group = by_volume.entry(self.volume_name(root)).or_default();
                group.services.insert(&bind.service.name);
                group.has_seeded_volume = true;
            }
        }
        let mut by_label: BTreeMap<&str, Group<'a, 's>> = BTreeMap::new();
        let owned = self.owned_volumes();
        for service in self.stack.services.iter().filter(|it| it.replicas != Replicas::Global) {
            for name in
                service.mounts().iter().filter_map(local_volume).filter(|it| owned.contains(it))
            {
                by_volume.entry(name.to_owned()).or_default().services.insert(&service.name);
            }
            if let Some(name) = service.labels.get(PLACEMENT_GROUP).filter(|_| by_labels) {
                by_label.entry(name).or_default().services.insert(&service.name);
            }
        }
        links.extend(by_label.into_values());
        for (volume, mut group) in by_volume {
            group.volumes.insert(volume);
            // Services that are pinned to different nodes each have their own copy.
            if !self.survey.suitable(group.services.iter().copied()).is_empty() {
                links.push(group);
            }
        }
        let mut groups = connect(links);
        groups.retain(|group| !group.sites.is_empty() || !group.volumes.is_empty());
        groups
    }

    /// The named volumes that keep their tasks together, because a single replica writes them or all
    /// replicas share them.
    fn owned_volumes(&self) -> BTreeSet<&'a str> {
        let single = self.stack.services.iter().filter(|it| it.replicas == Replicas::Single);
        let written = single.flat_map(Service::mounts).filter(|it| it.read_only != Some(true));
        let all = self.survey.suitable([]);
        let is_shared =
            |mount| bound_directory(mount).is_some_and(|path| self.is_shared(path, &all));
        let services = self.stack.services.iter();
        let sharing = services.filter(|service| self.survey.with_one_copy.contains(&service.name));
        let mounts = written.chain(sharing.flat_map(Service::mounts));
        let local = mounts.filter(|mount| !is_shared(mount)).filter_map(local_volume);
        local.filter(|name| !self.is_on_server(name)).collect()
    }

    /// The directories that the group's new volumes are bound to.
    fn bound_directories(&self, group: &Group<'a, '_>) -> Vec<&'a str> {
        let is_new =
            |name: &str| group.volumes.contains(name) && self.volume_nodes(name).is_empty();
        let mounts = group.services.iter().flat_map(|name| self.services[name].mounts());
        mounts
            .filter(|mount| local_volume(mount).is_some_and(is_new))
            .filter_map(bound_directory)
            .collect()
    }

    /// The nodes that meet the group's constraints, and have its data as far as that exists.
    fn candidates(&self, group: &Group<'a, '_>) -> Result<Nodes, PlanError> {
        let survey = self.survey;
        let mut candidates = survey.suitable(group.services.iter().copied());
        if candidates.is_empty() && !group.sites.is_empty() {
            let services = listed(&group.services);
            return Err(PlanError::NoSuitableNode { services });
        }
        let allowed = survey.hostnames(&candidates);
        let mut places = vec![format!("the constraints allow {allowed}")];
        let mut require = |name: &str, nodes: Nodes| {
            if !nodes.is_empty() {
                places.push(format!("{name} is on {}", survey.hostnames(&nodes)));
                candidates = &candidates & &nodes;
            }
        };
        for site in &group.sites {
            require(&site.path, site.nodes.clone().unwrap_or_default());
        }
        for volume in &group.volumes {
            require(volume, self.volume_nodes(volume));
        }
        for path in self.bound_directories(group) {
            let holders = survey.holders(path);
            let is_empty = |kind| kind == PathKind::Empty;
            require(
                path,
                if holders.is_empty() { survey.nodes_where(path, is_empty) } else { holders },
            );
        }
        if candidates.is_empty() && !group.sites.is_empty() {
            let services = listed(&group.services);
            return Err(PlanError::NoCommonNode { services, places: places.join("; ") });
        }
        Ok(candidates)
    }

    fn choose(
        &self,
        group: &Group<'a, '_>,
        candidates: &Nodes,
        popularity: &BTreeMap<NodeId, Popularity>,
        favourite: Option<&NodeId>,
    ) -> Option<NodeId> {
        let survey = self.survey;
        let members = group.services.iter().map(|name| self.services[name]);
        let asked = members.clone().filter_map(|it| it.labels.get(PLACEMENT_HOME)).min();
        let earlier = BTreeSet::from_iter(members.filter_map(|it| it.deployed_label(FIRST_NODE)));
        // Data at two sites would keep a stack's services apart for good.
        let running = survey.services.values().flat_map(|service| &service.running);
        let chosen = popularity.iter().filter(|(_, counts)| counts.chosen > 0).map(|(id, _)| id);
        let used = chosen.chain(running).filter_map(|id| survey.nodes.get(id)?.site);
        let used_sites = BTreeSet::from_iter(used);
        let rank = |id: &&NodeId| {
            let node = &survey.nodes[*id];
            // Compose creates a host path on the host that it is connected to.
            let own_host = self.project_node.as_ref().unwrap_or(&survey.manager);
            let is_beside_project = !group.sites.is_empty() && own_host == *id;
            let lacks = |site: &&&Site<'_>| {
                survey.kind(id, &site.path).is_none_or(|it| it == PathKind::Missing)
            };
            let missing = group.sites.iter().filter(lacks).count();
            let popular = Reverse(popularity[*id]);
            let is_asked = asked.map_or(earlier.contains(&id.0), |host| *host == node.hostname);
            let is_near = node.site.is_some_and(|site| used_sites.contains(&site));
            (
                !node.is_available,
                missing,
                !is_beside_project,
                !is_asked,
                popular,
                favourite != Some(*id),
                !is_near,
                node.tasks,
            )
        };
        candidates.iter().min_by_key(rank).cloned()
    }
}

/// Merges the groups that have a service in common.
fn connect<'a, 's>(links: Vec<Group<'a, 's>>) -> Vec<Group<'a, 's>> {
    let mut by_service: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, link) in links.iter().enumerate() {
        for service in &link.services {
            by_service.entry(*service).or_default().push(index);
        }
    }
    let mut links = Vec::from_iter(links.into_iter().map(Some));
    let mut groups = Vec::new();
    for first in 0..links.len() {
        let mut group = Group::default();
        let mut open = vec![first];
        while let Some(index) = open.pop() {
            let Some(link) = links[index].take() else { continue };
            open.extend(link.services.iter().filter_map(|name| by_service.remove(name)).flatten());
            group.services.extend(link.services);
            group.sites.extend(link.sites);
            group.volumes.extend(link.volumes);
            group.has_seeded_volume |= link.has_seeded_volume;
        }
        groups.push(group);
    }
    groups
}

/// The name of a volume whose content is on one node, and is the same for all replicas.
pub(crate) fn local_volume(mount: &docker::Mount) -> Option<&str> {
    match StorageKind::of(mount) {
        StorageKind::Volume | StorageKind::BoundVolume(_) => {
            mount.source.as_deref().filter(|name| !DataId::parse(name).is_template())
        }
        StorageKind::Device
        | StorageKind::FileServer
        | StorageKind::Plugin
        | StorageKind::Disposable
        | StorageKind::Anonymous
        | StorageKind::HostPath
        | StorageKind::Transient => None,
    }
}

/// The host directory that a named volume is bound to.
pub(crate) fn bound_directory(mount: &docker::Mount) -> Option<&str> {
    let StorageKind::BoundVolume(directory) = StorageKind::of(mount) else { return None };
    Some(directory)
}

pub(crate) fn is_disposable(mount: &docker::Mount) -> bool {
    StorageKind::of(mount) == StorageKind::Disposable
}

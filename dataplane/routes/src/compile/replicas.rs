//! Single containers as sources. Those with the same labels are compiled as one service, whose name is
//! `NODE/CONTAINER`, and take its place in the pools afterwards.
use super::{
    services::{ServiceLabels, ServiceNetwork},
    source::Source,
};
use crate::{
    Container, ContainerHost, Middleware, RouteTable, RoutedContainer, RunState, Server, Settings,
    asks_for_routes,
    containers::{ENABLE, PROJECT, SERVICE},
    routed_id,
};
use std::collections::{BTreeMap, BTreeSet};

type Member<'a> = (&'a ContainerHost, &'a Container);

/// Containers with the same labels, which all run or are all stopped.
#[derive(Debug)]
pub(super) struct Group<'a> {
    /// Also its id.
    name: String,
    pub runs: bool,
    /// The oldest first; never empty.
    members: Vec<Member<'a>>,
}

/// All groups: those that run from the oldest to the youngest, then the others.
#[derive(Default)]
pub(super) struct Groups<'a> {
    pub all: Vec<Group<'a>>,
    places: BTreeMap<String, usize>,
}

impl<'a> Groups<'a> {
    pub(super) fn new(hosts: &'a [ContainerHost]) -> Self {
        let runs = |(host, one): &Member<'_>| !host.is_lost && one.state != RunState::Stopped;
        let members = hosts.iter().flat_map(|host| host.containers.iter().map(move |c| (host, c)));
        let mut members: Vec<Member<'a>> = members.collect();
        members.sort_by_key(|member| (!runs(member), member.1.since));
        let (mut all, mut places, mut alike) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for member @ (host, one) in members {
            let is_replica = one.has_own_labels() || one.labels.contains_key(SERVICE);
            let name = (!is_replica).then_some(&one.name);
            let node = (!asks_for_routes(&one.labels)).then_some(&host.id);
            let runs = runs(&member);
            let key = (runs, name, node, &one.labels, &one.ports, &one.withheld);
            let place = *alike.entry(key).or_insert(all.len());
            if place == all.len() {
                let hostname = host.hostname.replace(|c: char| !c.is_ascii_graphic(), "-");
                let mut name = format!("{hostname}/{}", one.name);
                if places.contains_key(&name) {
                    name = format!("{}/{}#{place}", host.id, one.name);
                }
                places.insert(name.clone(), place);
                all.push(Group { name, runs, members: Vec::new() });
            }
            all[place].members.push(member);
        }
        Self { all, places }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Group<'a>> {
        self.places.get(name).map(|place| &self.all[*place])
    }

    /// The containers that a URL in the labels of `asker` means. They are on its node: in its project,
    /// else on one of its networks, else of exactly that name.
    pub(super) fn near(&self, asker: &str, name: &str, port: u16) -> Option<Server> {
        let (node, asker) = self.get(asker)?.members[0];
        let project = asker.labels.get(PROJECT);
        let is_shared = |name: &String| asker.networks.iter().any(|own| own.name == *name);
        let on_node = self.called(name).filter(|(_, (host, _))| host.id == node.id);
        let ranked = on_node.filter_map(|(group, (_, one))| {
            let ties = [
                project.is_some() && one.labels.get(PROJECT) == project,
                one.networks.iter().any(|network| is_shared(&network.name)),
                one.name.eq_ignore_ascii_case(name),
            ];
            Some((ties.iter().position(|holds| *holds)?, group))
        });
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, group)| group.on(node, port))
    }

    /// Those that a URL in a config means. A worker must not be able to answer in their place.
    pub(super) fn on_managers(&self, name: &str, port: u16) -> Result<Option<Server>, String> {
        let mut found = self.called(name).filter(|(_, (host, one))| {
            host.is_manager && !name.contains('.') && one.withheld.is_none()
        });
        let Some((group, (host, first))) = found.next() else { return Ok(None) };
        match found.all(|(_, (_, other))| other.labels == first.labels) {
            true => Ok(Some(group.on(host, port))),
            false => Err(format!("several containers have the alias {name}; specify one by name")),
        }
    }

    fn called(&self, name: &str) -> impl Iterator<Item = (&Group<'a>, Member<'a>)> {
        let all = self.all.iter().flat_map(|group| group.members.iter().map(move |m| (group, *m)));
        all.filter(move |(_, (_, one))| one.is_called(name))
    }

    /// Puts the containers that serve in the place of their groups.
    pub(super) fn unfold(&self, table: &mut RouteTable, settings: &Settings, ingress: &str) {
        for pool in table.pools.values_mut() {
            for server in std::mem::take(&mut pool.servers) {
                let Some((group, node, port)) = self.meant_by(&server) else {
                    pool.servers.push(server);
                    continue;
                };
                let options = table.options.get(&group.name).cloned();
                let is_meant = |(host, _): &&Member<'_>| node.is_none_or(|node| node == host.id);
                for (host, one) in group.members.iter().filter(|_| group.runs).filter(is_meant) {
                    let chosen = group.labels_of(one).network(settings).map(|network| network.name);
                    let at = one.networks.iter().find(|at| Some(at.name.as_str()) == chosen);
                    let Some((at, address)) = at.and_then(|at| Some((at, at.address?))) else {
                        continue;
                    };
                    let (id, network) = match &at.overlay {
                        Some(overlay) => (one.endpoint.clone(), overlay.as_str()),
                        None => (routed_id(&host.id, &one.endpoint), ingress),
                    };
                    let (name, node) = (one.name.clone(), host.id.clone());
                    table.containers.insert(id.clone(), RoutedContainer { name, node, address });
                    table.networks.insert(id.clone(), network.to_owned());
                    table.options.extend(options.clone().map(|options| (id.clone(), options)));
                    if one.state == RunState::Serving {
                        pool.servers.push(Server::Tasks { service: id, port });
                    }
                }
            }
        }
        table.networks.retain(|id, _| self.get(id).is_none());
        table.options.retain(|id, _| self.get(id).is_none());
        table.problems.retain(|problem| self.get(&problem.origin).is_none_or(|group| group.runs));
        // Visitors see the realm, and need not know the names of nodes.
        for (_, step) in table.routers.iter_mut().flat_map(|router| &mut router.middlewares) {
            if let Middleware::BasicAuth { realm, .. } = step
                && let Some(group) = self.get(realm)
            {
                realm.clone_from(&group.members[0].1.name);
            }
        }
    }

    /// The group of a server, the node if only its members are meant, and the port.
    fn meant_by<'s>(&self, server: &'s Server) -> Option<(&Group<'a>, Option<&'s str>, u16)> {
        let Server::Tasks { service, port } = server else { return None };
        let mut words = service.split(' ');
        Some((self.get(words.next()?)?, words.next(), *port))
    }
}

impl Group<'_> {
    pub(super) fn labels(&self) -> ServiceLabels<'_> {
        self.labels_of(self.members[0].1)
    }

    fn labels_of<'s>(&'s self, one: &'s Container) -> ServiceLabels<'s> {
        let networks = one.networks.iter().map(|network| ServiceNetwork {
            id: network.overlay.as_ref().unwrap_or(&network.name),
            name: &network.name,
            internal: network.internal,
            aliases: Vec::new(),
        });
        ServiceLabels {
            id: &self.name,
            name: &self.name,
            labels: one.labels.iter().map(|(key, value)| (&**key, &**value)).collect(),
            target_ports: one.ports.clone(),
            networks: networks.collect(),
            ..ServiceLabels::default()
        }
    }

    pub(super) fn is_on_manager(&self) -> bool {
        self.members[0].0.is_manager
    }

    fn on(&self, node: &ContainerHost, port: u16) -> Server {
        Server::Tasks { service: format!("{} {}", self.name, node.id), port }
    }

    /// Its definitions. `by_default` is as for [`Source::of_service`].
    pub(super) fn source<'s>(
        &self,
        labels: &'s ServiceLabels<'s>,
        by_default: Option<bool>,
    ) -> Source<'s> {
        let (mut source, first) = (Source::of_service(labels, by_default), self.members[0].1);
        source.notes.extend(first.withheld.clone());
        let has_labels = first.traefik_labels().next().is_some();
        if has_labels && by_default == Some(false) && labels.label(ENABLE).is_none() {
            source.notes.push(format!(
                "its labels for Traefik need {ENABLE}=true, or the setting exposed-by-default"
            ));
        }
        if !self.is_on_manager() {
            // Such a route would lead around the guards of others. The label may be part of a definition
            // that another container uses, so that is refused, too.
            let foreign = first.traefik_labels().filter(|(label, value)| leads_away(label, value));
            let foreign: BTreeSet<&str> = foreign.map(|(label, _)| label.as_str()).collect();
            let cause = "on a worker, a container's routes lead only to containers";
            source.refuse(&foreign, cause);
        }
        source
    }
}

/// Whether a label names a server, or the pool of a service or a config.
fn leads_away(label: &str, value: &str) -> bool {
    let (label, value) = (label.to_ascii_lowercase(), value.trim());
    let is_foreign =
        value.contains('@') && !value.ends_with("@docker") && !value.ends_with("@internal");
    label.ends_with(".server.url") && !value.is_empty()
        || is_foreign && (label.ends_with(".service") || label.ends_with(".name"))
}

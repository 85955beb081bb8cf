//! The cluster's services: the network on which each is reached, and the names that lead to it.
use super::replicas::Groups;
use crate::{
    Server, Settings,
    containers::{PROJECT, SERVICE},
};
use shoal_labels::{HTTP_SHARE_WITH, TRAEFIK_DOCKER_NETWORK, TRAEFIK_SWARM_NETWORK};
use std::collections::HashMap;

/// A service of the cluster, as far as routes depend on it.
#[derive(Clone, Debug, Default)]
pub struct ServiceLabels<'a> {
    /// Its id.
    pub id: &'a str,
    /// Its name.
    pub name: &'a str,
    /// When it was created, in any unit. In a conflict the older service wins.
    pub created: i64,
    /// All its labels.
    pub labels: Vec<(&'a str, &'a str)>,
    /// The target ports of its published ports.
    pub target_ports: Vec<u16>,
    /// Its networks in the order of its specification, `ingress` last if it is on it.
    pub networks: Vec<ServiceNetwork<'a>>,
}

/// A network of a service.
#[derive(Clone, Debug, Default)]
pub struct ServiceNetwork<'a> {
    /// Its id.
    pub id: &'a str,
    /// Its name.
    pub name: &'a str,
    /// Whether it is internal.
    pub internal: bool,
    /// The service's aliases on it.
    pub aliases: Vec<&'a str>,
}

impl<'a> ServiceLabels<'a> {
    /// The value of a label, whatever the case of its key.
    pub(super) fn label(&self, key: &str) -> Option<&'a str> {
        self.labels.iter().find(|(own, _)| own.eq_ignore_ascii_case(key)).map(|(_, value)| *value)
    }

    /// Whether it stands for single containers. No service has a slash in its name.
    pub(super) fn is_container(&self) -> bool {
        self.name.contains('/')
    }

    /// What Traefik names a router and a pool after, if the labels do not.
    pub(super) fn usual_name(&self) -> String {
        match (self.name.rsplit_once('/'), self.label(SERVICE).zip(self.label(PROJECT))) {
            (None, _) => self.name.to_owned(),
            (Some(_), Some((service, project))) => format!("{service}-{project}"),
            (Some((_, container)), None) => container.to_owned(),
        }
    }

    /// The name under which it has hosts: that of its stack or project, or else its own.
    pub(super) fn party(&self) -> &'a str {
        match self.stack() {
            "" => self.name.rsplit('/').next().unwrap_or(self.name),
            stack => stack,
        }
    }

    /// The parties with which it shares hosts.
    pub(super) fn partners(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let names = self.label(HTTP_SHARE_WITH).unwrap_or_default().split(',');
        names.map(str::trim).filter(|name| !name.is_empty())
    }

    pub(super) fn shares_with(&self, party: &str) -> bool {
        self.party() == party || self.partners().any(|name| name == "*" || name == party)
    }

    fn stack(&self) -> &'a str {
        self.label(if self.is_container() { PROJECT } else { "com.docker.stack.namespace" })
            .unwrap_or_default()
    }

    /// The label that names its network, and that name.
    pub(super) fn network_label(&self) -> Option<(&'static str, &'a str)> {
        let given = |key| Some((key, self.label(key)?.trim())).filter(|(_, name)| !name.is_empty());
        given(TRAEFIK_SWARM_NETWORK).or_else(|| given(TRAEFIK_DOCKER_NETWORK))
    }

    /// Its network of this name or id. In a stack, the name may lack the stack's.
    pub(super) fn network_called(&self, name: &str) -> Option<&ServiceNetwork<'a>> {
        let is_of_stack = |own: &str| {
            own.strip_prefix(self.stack()).and_then(|rest| rest.strip_prefix('_')) == Some(name)
        };
        (self.networks.iter().find(|network| network.name == name || network.id == name))
            .or_else(|| self.networks.iter().find(|network| is_of_stack(network.name)))
    }

    /// The network on which the proxy reaches its tasks.
    pub(super) fn network(&self, settings: &Settings) -> Option<&ServiceNetwork<'a>> {
        (self.network_label().and_then(|(_, name)| self.network_called(name)))
            .or_else(|| self.network_called(settings.network.as_deref()?))
            .or_else(|| self.networks.iter().find(|network| !network.internal))
            .or_else(|| self.networks.first())
    }
}

/// Finds the services that URLs name.
pub(super) struct Directory<'a> {
    settings: &'a Settings,
    pub groups: &'a Groups<'a>,
    by_name: HashMap<String, &'a ServiceLabels<'a>>,
    /// By network, stack and alias, of which the first two may be empty. `None`: several have it.
    by_alias: HashMap<(&'a str, &'a str, String), Option<&'a ServiceLabels<'a>>>,
}

impl<'a> Directory<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        services: &'a [ServiceLabels<'a>],
        groups: &'a Groups<'a>,
    ) -> Self {
        let mut directory =
            Self { settings, groups, by_name: HashMap::new(), by_alias: HashMap::new() };
        for service in services {
            directory.by_name.insert(service.name.to_ascii_lowercase(), service);
            let stack = service.stack();
            for network in &service.networks {
                for alias in &network.aliases {
                    for (network, stack) in [(network.name, stack), (network.name, ""), ("", "")] {
                        let key = (network, stack, alias.to_ascii_lowercase());
                        let known = directory.by_alias.entry(key).or_insert(Some(service));
                        *known = known.filter(|known| known.id == service.id);
                    }
                }
            }
        }
        directory
    }

    /// The tasks of a service.
    pub(super) fn tasks(&self, service: &ServiceLabels<'_>, port: u16) -> Result<Server, String> {
        match service.network(self.settings) {
            Some(_) => Ok(Server::Tasks { service: service.id.to_owned(), port }),
            None if service.is_container() => {
                Err("the proxy reaches containers only on bridge and overlay networks".to_owned())
            }
            None => Err(format!(
                "the service {} is on no network on which the proxy could reach it",
                service.name
            )),
        }
    }

    /// The server of a host in lower case. Many stacks have the same aliases, so those count first
    /// that Traefik would have seen: on the network of the service that asks, or of the settings.
    pub(super) fn server(
        &self,
        host: &str,
        port: u16,
        asker: Option<&ServiceLabels<'a>>,
    ) -> Result<Server, String> {
        if let Some(near) = asker.and_then(|asker| self.groups.near(asker.id, host, port)) {
            return Ok(near);
        }
        let outside = Server::Outside { host: host.to_owned(), port };
        let name = host.strip_prefix("tasks.").unwrap_or(host);
        let near =
            asker.and_then(|asker| Some((asker.network(self.settings)?.name, asker.stack())));
        let scopes = [
            near,
            near.map(|(network, _)| (network, "")),
            self.settings.network.as_deref().map(|network| (network, "")),
            // An alias on some other network must not take the place of a public name.
            (!name.contains('.')).then_some(("", "")),
        ];
        let by_alias = || {
            let mut keys =
                scopes.iter().flatten().map(|(net, stack)| (*net, *stack, name.to_owned()));
            keys.find_map(|key| self.by_alias.get(&key).copied())
        };
        // The same holds for a full name with dots.
        let by_name = self.by_name.get(name).filter(|service| {
            let mut networks = scopes.iter().flatten().map(|(network, _)| *network);
            !name.contains('.')
                || asker.is_some_and(|asker| asker.stack() == service.stack())
                || networks.any(|near| service.networks.iter().any(|own| own.name == near))
        });
        let split_at = |dot: usize| {
            let network = &name[dot + 1..];
            let name = &name[..dot];
            let service = self.by_name.get(name).filter(|s| s.network_called(network).is_some());
            let alias = || self.by_alias.get(&(network, "", name.to_owned())).copied();
            service.map(|service| Some(*service)).or_else(alias)
        };
        let on_network = || name.match_indices('.').find_map(|(dot, _)| split_at(dot));
        match by_name.map(|s| Some(*s)).or_else(by_alias).or_else(on_network) {
            Some(Some(service)) => self.tasks(service, port),
            Some(None) => {
                Err(format!("several services have the alias {name}; specify one by name"))
            }
            None if asker.is_none() => Ok(self.groups.on_managers(host, port)?.unwrap_or(outside)),
            None => Ok(outside),
        }
    }
}

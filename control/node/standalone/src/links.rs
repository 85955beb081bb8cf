//! Links between containers (`--link`): entries in `/etc/hosts` for the containers that a request
//! names. A linked container may have another address when it is started again, or when its
//! networks change. Then the files of the running containers that are linked to it are changed.
//! Environment variables keep the address that it had when they started. The name server gets the
//! names only, and always has the present addresses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use shoal_common::{SHORT_ID, boxed, spawn, spawn_blocking};
use shoal_container_spec::{HostEntry, extra_hosts};
use shoal_containers::ContainerInfo;
use shoal_network::{BRIDGE, ContainerLink, Endpoint, NetworkDefinition};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::endpoints;
use crate::error::StandaloneError;
use crate::hosts;
use crate::inside::{HOSTS, change_hosts, source_of};
use crate::joining::own_entries;
use crate::link_variables::link_variables;
use crate::request::Request;
use crate::standalone::{Shared, Standalone, is_running, to_completion};

/// Maximum time that a client waits until the files of linked containers are changed. That of one
/// that is being stopped is changed afterwards, and a stop may take as long as its user allows.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);

impl Standalone {
    /// Removes the link with this alias from a container, at once if it runs. The link's environment
    /// variables stay until the container is started again.
    ///
    /// # Errors
    /// If it has no such link.
    #[boxed]
    pub async fn remove_link(&self, container: &str, alias: &str) -> Result<(), StandaloneError> {
        let (shared, alias) = (Arc::clone(&self.shared), alias.to_owned());
        let info = shared.runtime.inspect(container)?;
        to_completion(async move { shared.remove_link(&info.id, &alias).await }).await
    }
}

impl Shared {
    async fn remove_link(&self, id: &str, alias: &str) -> Result<(), StandaloneError> {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        let info = self.runtime.inspect(id)?;
        let mut request = Request::of(&info.spec)?.unwrap_or_default();
        if !remove_alias(&mut request.host_config.links, alias) {
            return Err(StandaloneError::NotFound(format!("No such link: /{}/{alias}", info.name)));
        }
        // Clients repeat the links in the settings of a network that a user has created.
        for (_, settings) in request.networking_config.endpoints_config.iter_mut().flatten() {
            remove_alias(&mut settings.links, alias);
        }
        let (links, networks) =
            (request.host_config.links.clone(), request.networking_config.clone());
        let stored = self.runtime.update(&info.id, move |spec| {
            Request::edit(spec, |request| {
                request.host_config.links = links;
                request.networking_config = networks;
            });
        });
        stored.await?;
        if !is_running(&info) {
            // Its file is written at its next start.
            return Ok(());
        }
        if request.host_config.network_mode.as_deref() != Some(BRIDGE) {
            // The name server forgets the alias.
            self.reattach(&info, &request).await?;
        }
        self.replace_links(&info, &request, &[alias], Vec::new()).await
    }

    /// Entries for linked containers on the same networks. On the default bridge they must run. On
    /// other networks they are also found by their own names, whenever they start.
    pub(crate) fn links(
        &self,
        info: &ContainerInfo,
        request: &Request,
        networks: &[NetworkDefinition],
    ) -> Result<Vec<HostEntry>, StandaloneError> {
        let mut entries = Vec::new();
        for (network, link) in links_of(request) {
            let (name, alias) = hosts::link(link)?;
            let found = self.entries_of(name, alias, network, networks);
            if found.is_empty() && networks.iter().all(|network| network.name == BRIDGE) {
                return Err(StandaloneError::Internal(format!(
                    "Cannot link to a non running container: /{name} AS /{}/{alias}",
                    info.name
                )));
            }
            entries.extend(found);
        }
        Ok(entries)
    }

    /// Environment variables for linked containers. As in Docker, only the default bridge has them.
    pub(crate) fn link_variables(
        &self,
        info: &ContainerInfo,
        request: &Request,
        networks: &[NetworkDefinition],
    ) -> Result<Vec<String>, StandaloneError> {
        let mut variables = Vec::new();
        let Some(bridge) = networks.iter().find(|network| network.name == BRIDGE) else {
            return Ok(variables);
        };
        for link in request.host_config.links.iter().flatten() {
            let (name, alias) = hosts::link(link)?;
            let Some(other) = self.linked_container(name) else { continue };
            let Some(linked) = Request::of(&other.spec)? else { continue };
            let endpoint = self.plane.endpoint(&other.id);
            let mut attached = endpoint.iter().flat_map(|endpoint| &endpoint.networks);
            if let Some(at) = attached.find(|at| at.network_id == bridge.id) {
                variables.extend(link_variables(&info.name, alias, at.v4, &linked.config));
            }
        }
        Ok(variables)
    }

    /// The links of a request on a network, for the name server. It has no names of the default
    /// bridge.
    pub(crate) fn name_links(
        &self,
        request: &Request,
        network: &NetworkDefinition,
    ) -> Vec<ContainerLink> {
        if network.name == BRIDGE {
            return Vec::new();
        }
        let here = links_of(request).filter(|(reference, _)| is_named(network, reference));
        let links = here.filter_map(|(_, link)| hosts::link(link).ok());
        let links = links.map(|(name, alias)| {
            // Of an id, the name server knows the short form.
            let is_id = || self.runtime.inspect(name).is_ok_and(|other| other.id.starts_with(name));
            let container = name.get(..SHORT_ID).filter(|_| is_id()).unwrap_or(name);
            ContainerLink { container: container.to_owned(), alias: alias.to_owned() }
        });
        links.collect()
    }

    /// The entries of a link on one of these networks, by its name or id. Empty if the container is
    /// not attached to it.
    fn entries_of(
        &self,
        name: &str,
        alias: &str,
        network: &str,
        networks: &[NetworkDefinition],
    ) -> Vec<HostEntry> {
        let Some(other) = self.linked_container(name) else { return Vec::new() };
        let endpoint = self.plane.endpoint(&other.id);
        let attached = endpoint.iter().flat_map(|endpoint| &endpoint.networks);
        let named = networks.iter().find(|other| other.name == network);
        let meant = named.or_else(|| networks.iter().find(|other| other.id.starts_with(network)));
        let shared = attached.filter(|at| meant.is_some_and(|meant| meant.id == at.network_id));
        let hostname = other.spec.hostname.unwrap_or_default();
        let mut names = vec![alias];
        for name in [hostname.as_str(), other.name.as_str()] {
            if !name.is_empty() && !names.contains(&name) {
                names.push(name);
            }
        }
        let names = names.join(" ");
        let addresses = shared.flat_map(|at| {
            let v6 = at.v6.map(|(address, _)| IpAddr::from(address));
            [IpAddr::from(at.v4)].into_iter().chain(v6)
        });
        addresses.map(|address| (address, names.clone())).collect()
    }

    /// Writes the addresses of a container that was just started, or whose networks have changed,
    /// into the files of the running containers that are linked to it. Each of them has a task of
    /// its own, which waits while the container is being started or stopped.
    pub(crate) fn renew_links(self: &Arc<Self>, changed: &str) -> Vec<JoinHandle<()>> {
        let renewal = |id: String| {
            let (shared, changed) = (Arc::clone(self), changed.to_owned());
            spawn(async move { shared.renew_links_in(&id, &changed).await })
        };
        self.linked().into_iter().filter(|id| id != changed).map(renewal).collect()
    }

    /// Renews the links to a container as [`Shared::renew_links`] does, and waits for that, but no
    /// longer than [`RENEWAL_WAIT`].
    pub(crate) async fn wait_for_links(self: &Arc<Self>, changed: &str) {
        let renewals = join_all(self.renew_links(changed));
        // The tasks of the others go on.
        let _ = timeout(RENEWAL_WAIT, renewals).await;
    }

    async fn renew_links_in(&self, id: &str, changed: &str) {
        if !self.is_linked_to(id, changed) {
            return;
        }
        let slot = self.slot(id);
        // It may be about to start with the earlier address.
        let _busy = slot.busy.lock().await;
        let Err(error) = self.rewrite_links(id).await else { return };
        match self.runtime.inspect(id) {
            Ok(_) => tracing::warn!(
                container = id, linked = changed, %error,
                "a container does not know the address of a linked one: restart it"
            ),
            // It was removed meanwhile.
            Err(_) => self.forget(id),
        }
    }

    /// Whether a container has a link to the one with the id `other`.
    fn is_linked_to(&self, id: &str, other: &str) -> bool {
        let Ok(info) = self.runtime.inspect(id) else { return false };
        let Ok(Some(request)) = Request::of(&info.spec) else { return false };
        links_of(&request)
            .filter_map(|(_, link)| hosts::link(link).ok())
            .any(|(name, _)| self.linked_container(name).is_some_and(|found| found.id == other))
    }

    fn linked_container(&self, name: &str) -> Option<ContainerInfo> {
        self.runtime.inspect(name).ok().filter(|found| leads_to(name, found))
    }

    async fn rewrite_links(&self, id: &str) -> Result<(), StandaloneError> {
        let info = self.runtime.inspect(id)?;
        match Request::of(&info.spec)? {
            Some(request) if is_running(&info) => self.write_links(&info, &request).await,
            _ => Ok(()),
        }
    }

    /// Changes the links to a container that was renamed. On networks with names a link stays,
    /// since another container may take over the name.
    pub(crate) async fn rename_links(&self, before: &str, now: &str) {
        for info in self.runtime.list() {
            let Ok(Some(request)) = Request::of(&info.spec) else { continue };
            let host = &request.host_config;
            let leads_there = |link: &String| hosts::renamed(link, before, now).is_some();
            if host.network_mode.as_deref() != Some(BRIDGE)
                || !host.links.iter().flatten().any(leads_there)
            {
                continue;
            }
            let (before, now) = (before.to_owned(), now.to_owned());
            let changed = self.runtime.update(&info.id, move |spec| {
                Request::edit(spec, |request| {
                    for link in request.host_config.links.iter_mut().flatten() {
                        if let Some(renamed) = hosts::renamed(link, &before, &now) {
                            *link = renamed;
                        }
                    }
                });
            });
            if let Err(error) = changed.await {
                tracing::warn!(
                    container = info.id, %error,
                    "a container has a link to the earlier name of another: create it again"
                );
            }
        }
    }

    /// Writes the present addresses of all linked containers into the file of a running one.
    pub(crate) async fn write_links(
        &self,
        info: &ContainerInfo,
        request: &Request,
    ) -> Result<(), StandaloneError> {
        let networks = self.plane.networks_of(&info.id);
        let (mut aliases, mut entries) = (Vec::new(), Vec::new());
        for (network, link) in links_of(request) {
            let (name, alias) = hosts::link(link)?;
            aliases.push(alias);
            entries.extend(self.entries_of(name, alias, network, &networks));
        }
        self.replace_links(info, request, &aliases, entries).await
    }

    /// Replaces the entries of the links with these aliases in the file of a running container.
    async fn replace_links(
        &self,
        info: &ContainerInfo,
        request: &Request,
        aliases: &[&str],
        entries: Vec<HostEntry>,
    ) -> Result<(), StandaloneError> {
        let fixed = extra_hosts(&request.host_config, &self.plane.host_gateway())?;
        let now = hosts::relinked(&info.spec.hosts, &fixed, aliases, entries);
        self.replace_hosts(info, now).await
    }

    /// Writes the present addresses of a running container itself into its file, after its networks
    /// have changed. `before` has its addresses until then.
    pub(crate) async fn rewrite_own(
        &self,
        id: &str,
        before: Option<Endpoint>,
    ) -> Result<(), StandaloneError> {
        let (Some(before), Some(now)) = (before, self.plane.endpoint(id)) else { return Ok(()) };
        let info = self.runtime.inspect(id)?;
        let (before, mut entries) = (own_entries(&info, &before), own_entries(&info, &now));
        let others = info.spec.hosts.iter().filter(|entry| !before.contains(entry));
        entries.extend(others.cloned());
        self.replace_hosts(&info, entries).await
    }

    /// Replaces the entries in the file of a running container.
    pub(crate) async fn replace_hosts(
        &self,
        info: &ContainerInfo,
        now: Vec<HostEntry>,
    ) -> Result<(), StandaloneError> {
        let before = info.spec.hosts.clone();
        if now == before {
            return Ok(());
        }
        let stored = now.clone();
        self.runtime.update(&info.id, move |spec| spec.hosts = stored).await?;
        let Some(file) = source_of(info, HOSTS) else { return Ok(()) };
        let changed = spawn_blocking(move || change_hosts(&file, &before, &now)).await;
        match changed {
            Ok(Err(error)) => {
                Err(StandaloneError::Internal(format!("cannot change {HOSTS}: {error}")))
            }
            _ => Ok(()),
        }
    }
}

/// Removes the links with this alias. Returns whether there was one.
fn remove_alias(links: &mut Option<Vec<String>>, alias: &str) -> bool {
    let mut kept = links.take().unwrap_or_default();
    let before = kept.len();
    kept.retain(|link| hosts::link(link).is_ok_and(|(_, other)| other != alias));
    let removed = kept.len() < before;
    *links = Some(kept).filter(|links| !links.is_empty());
    removed
}

/// Whether a request means this network, by its name or id.
fn is_named(network: &NetworkDefinition, reference: &str) -> bool {
    network.name == reference || network.id.starts_with(reference)
}

/// Whether a link with this name leads to a container: by its name or by its id, also by the short
/// one. The name of a removed container, such as `db`, may be the beginning of another one's id.
pub fn leads_to(name: &str, container: &ContainerInfo) -> bool {
    container.name == name || name.len() >= SHORT_ID && container.id.starts_with(name)
}

/// The links of a request, as clients write them, each with the network that it is for.
pub(crate) fn links_of(request: &Request) -> impl Iterator<Item = (&str, &String)> {
    let mode = request.host_config.network_mode.as_deref().unwrap_or(BRIDGE);
    let of_host = request.host_config.links.iter().flatten().map(move |link| (mode, link));
    let wanted = endpoints::wanted(request).into_iter();
    of_host.chain(wanted.flat_map(|(network, settings)| {
        settings.links.iter().flatten().map(move |link| (network, link))
    }))
}

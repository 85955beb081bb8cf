//! Connects existing containers to networks, and disconnects them (`docker network connect`).

use shoal_common::{boxed, spawn_blocking};
use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_containers::{AttachedNetwork, ContainerInfo};
use shoal_model::docker::EndpointSettings;
use shoal_network::{Endpoint, NetworkDriver, NetworkError};

use crate::conversion::NetworkMode;
use crate::endpoints;
use crate::error::{StandaloneError, invalid};
use crate::inside::{RESOLV_CONF, source_of, write_resolv_conf};
use crate::joining::Wanted;
use crate::life::is_of_task;
use crate::links::links_of;
use crate::request::Request;
use crate::standalone::{Shared, Standalone, is_running, to_completion};

impl Standalone {
    /// Connects a container to a network, at once if it runs, else at its next start.
    ///
    /// # Errors
    /// If it uses the networks of the host or of another container, or cannot have the address.
    #[boxed]
    pub async fn connect(
        &self,
        network: &str,
        container: &str,
        endpoint: Option<EndpointSettings>,
    ) -> Result<(), StandaloneError> {
        let (shared, network) = (Arc::clone(&self.shared), network.to_owned());
        let info = shared.runtime.inspect(container)?;
        let settings = endpoint.unwrap_or_default();
        to_completion(async move {
            shared.connect(&network, &info.id, settings).await?;
            shared.wait_for_links(&info.id).await;
            Ok(())
        })
        .await
    }

    /// Disconnects a container from a network. With `force` also from one that does not exist any
    /// more.
    ///
    /// # Errors
    /// If it is not connected.
    #[boxed]
    pub async fn disconnect(
        &self,
        network: &str,
        container: &str,
        force: bool,
    ) -> Result<(), StandaloneError> {
        let (shared, network) = (Arc::clone(&self.shared), network.to_owned());
        let info = shared.runtime.inspect(container)?;
        to_completion(async move {
            shared.disconnect(&network, &info.id, force).await?;
            shared.wait_for_links(&info.id).await;
            Ok(())
        })
        .await
    }

    /// Disconnects running containers from the networks of a cluster that this node has left. One
    /// that cannot be disconnected is named in the log.
    ///
    /// # Errors
    /// If the daemon ends meanwhile.
    #[boxed]
    pub async fn leave_cluster(&self) -> Result<(), StandaloneError> {
        let own: Vec<String> = self.networks().into_iter().map(|network| network.id).collect();
        let mut connections = Vec::new();
        for info in self.shared.runtime.list() {
            if !is_running(&info) || is_of_task(&info) {
                continue;
            }
            for (name, network) in &info.spec.networks {
                if !own.contains(&network.id) {
                    connections.push((info.id.clone(), name.clone(), network.id.clone()));
                }
            }
        }
        let shared = Arc::clone(&self.shared);
        to_completion(async move {
            for (container, name, id) in connections {
                // The container's request may have either.
                if shared.disconnect(&name, &container, true).await.is_err()
                    && let Err(error) = shared.disconnect(&id, &container, true).await
                {
                    tracing::warn!(
                        container, network = name, %error,
                        "a container is still on a network of the cluster that this node has left"
                    );
                }
            }
            Ok(())
        })
        .await
    }
}

/// Whether a container does not run, and `network` is its network mode. Portainer disconnects such a
/// container before it recreates it. As in Docker, the mode applies again at the next start.
fn is_own_mode_of_stopped(info: &ContainerInfo, request: &Request, network: &str) -> bool {
    let is_mode = match NetworkMode::of(request) {
        NetworkMode::Host => network == "host",
        NetworkMode::None => network == "none",
        NetworkMode::Container(_) | NetworkMode::Networks => false,
    };
    is_mode && !is_running(info)
}

impl Shared {
    async fn connect(
        &self,
        reference: &str,
        id: &str,
        settings: EndpointSettings,
    ) -> Result<(), StandaloneError> {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        let info = self.runtime.inspect(id)?;
        let old = request_of(&info)?;
        if is_own_mode_of_stopped(&info, &old, reference) {
            return Ok(());
        }
        endpoints::check(reference, &settings)?;
        match NetworkMode::of(&old) {
            NetworkMode::Networks => {}
            NetworkMode::None => {
                return invalid(
                    "container cannot be connected to multiple networks with one of the networks in private (none) mode",
                );
            }
            NetworkMode::Host | NetworkMode::Container(_) => {
                return invalid(
                    "container sharing network namespace with another container or host cannot be connected to any other network",
                );
            }
        }
        if reference == "host" {
            return invalid(
                "cannot connect container to host network - container must be created in host network mode",
            );
        }
        let network = self.networks.find(reference).await?;
        endpoints::check(&network.name, &settings)?;
        endpoints::check_added(&settings)?;
        if let Some(endpoint) =
            self.plane.endpoint(id).filter(|_| !network.driver.has_own_interface())
        {
            endpoints::check_present_mac(&settings, endpoint.mac)?;
        }
        let mut new = old.clone();
        let all = new.networking_config.endpoints_config.get_or_insert_default();
        // The request may name it by its id.
        let by_id = all.contains_key(&network.id);
        let key = if by_id { &network.id } else { &network.name };
        if is_running(&info) && all.contains_key(key) {
            return Err(StandaloneError::Forbidden(match network.driver {
                NetworkDriver::Overlay => format!(
                    "container {} is already attached to network {}",
                    info.name, network.name
                ),
                _ => format!(
                    "endpoint with name {} already exists in network {}",
                    info.name, network.name
                ),
            }));
        }
        // A container that does not run gets the last settings at its next start.
        all.insert(key.clone(), settings);
        // The answer has no warnings.
        for warning in self.ignored_options(&new).await {
            tracing::warn!(container = id, "{warning}");
        }
        let linked = links_of(&new).next().is_some();
        let before = self.plane.endpoint(id);
        self.change_networks(&info, &old, new.clone()).await?;
        if is_running(&info) {
            self.networks.publish("connect", network, Some(id));
            slot.set_linked(linked);
            if linked && let Err(error) = self.write_links(&info, &new).await {
                tracing::warn!(
                    container = id, %error,
                    "a container does not know the addresses of linked ones: restart it"
                );
            }
            self.announce_addresses(id, before).await;
        }
        Ok(())
    }

    async fn disconnect(
        &self,
        reference: &str,
        id: &str,
        force: bool,
    ) -> Result<(), StandaloneError> {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        let info = self.runtime.inspect(id)?;
        let old = request_of(&info)?;
        if is_own_mode_of_stopped(&info, &old, reference) {
            return Ok(());
        }
        if reference == "host" && NetworkMode::of(&old) == NetworkMode::Host {
            return invalid(
                "cannot disconnect container from host network - container was created in host network mode",
            );
        }
        let network = match self.networks.find(reference).await {
            Ok(network) => Some(network),
            // A network that was removed is still in the request of a container that does not run.
            Err(_) if force || !is_running(&info) => None,
            // A configuration network has no containers.
            Err(NetworkError::Forbidden(_)) => None,
            Err(error) => return Err(error.into()),
        };
        let mut new = old.clone();
        let all = new.networking_config.endpoints_config.get_or_insert_default();
        let name = network.as_ref().map_or(reference, |network| network.name.as_str());
        let by_id = network.as_ref().and_then(|network| all.remove(&network.id));
        if all.remove(name).or(by_id).is_none() || NetworkMode::of(&old) != NetworkMode::Networks {
            // Docker's two texts. Terraform's provider knows the one for a new container.
            let the = if is_running(&info) { "" } else { "the " };
            return Err(StandaloneError::Internal(format!(
                "container {id} is not connected to {the}network {name}"
            )));
        }
        let before = self.plane.endpoint(id);
        self.change_networks(&info, &old, new).await?;
        if is_running(&info) {
            self.announce_addresses(id, before).await;
        }
        if let Some(network) = network.filter(|_| is_running(&info)) {
            self.networks.publish("disconnect", network, Some(id));
        }
        Ok(())
    }

    /// Changes a running container's own addresses in its `/etc/hosts`. `before` is the endpoint that
    /// it had.
    async fn announce_addresses(&self, id: &str, before: Option<Endpoint>) {
        if let Err(error) = self.rewrite_own(id, before).await {
            tracing::warn!(
                container = id, %error,
                "a container has its earlier addresses in /etc/hosts: restart it"
            );
        }
    }

    /// Stores the networks of a request. If the container runs, changes them first.
    async fn change_networks(
        &self,
        info: &ContainerInfo,
        old: &Request,
        new: Request,
    ) -> Result<(), StandaloneError> {
        let mut attached = None;
        if is_running(info) {
            match self.reattach(info, &new).await {
                Ok(changed) => attached = Some(changed),
                Err(error) => {
                    // The container still uses the networks that it had.
                    let _ = self.wanted(info, old).await;
                    return Err(error);
                }
            }
        }
        let endpoints = new.networking_config;
        let stored = self.runtime.update(&info.id, move |spec| {
            if let Some((networks, resolv_conf)) = attached {
                spec.networks = networks;
                spec.resolv_conf = Some(resolv_conf);
            }
            Request::edit(spec, |request| request.networking_config = endpoints);
        });
        Ok(stored.await?)
    }

    /// Changes the networks of a running container to those of a request. Returns how they are
    /// stored, and the container's `resolv.conf`.
    pub(crate) async fn reattach(
        &self,
        info: &ContainerInfo,
        request: &Request,
    ) -> Result<(BTreeMap<String, AttachedNetwork>, String), StandaloneError> {
        let Wanted { networks, requests, asked } = self.wanted(info, request).await?;
        let endpoint = self.plane.reattach(&info.id, &info.name, requests).await;
        let endpoint = endpoint.map_err(|error| {
            let reason = format!("failed to set up container networking: {error:#}");
            StandaloneError::Internal(reason)
        })?;
        let resolv_conf = self.resolv_conf(request, &networks).await;
        renew_resolv_conf(info, &resolv_conf).await;
        Ok((endpoints::attached(&endpoint, &asked), resolv_conf))
    }

    /// Makes a running container known by its new name.
    pub(crate) async fn announce_name(&self, id: &str) {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        let Ok(info) = self.runtime.inspect(id) else { return };
        if self.plane.endpoint(id).is_none() {
            return;
        }
        let announced = match request_of(&info) {
            Ok(request) => self.reattach(&info, &request).await.map(drop),
            Err(error) => Err(error),
        };
        if let Err(error) = announced {
            tracing::warn!(
                container = id, %error,
                "other containers find a renamed container only by its old name"
            );
        }
    }
}

/// Replaces the resolvers of a running container. One that was only on the default bridge has the
/// host's. On another network it needs the node's name server, and the other way round.
pub(crate) async fn renew_resolv_conf(info: &ContainerInfo, text: &str) {
    let changed = info.spec.resolv_conf.as_deref() != Some(text);
    let Some(file) = source_of(info, RESOLV_CONF).filter(|_| changed) else { return };
    let text = text.to_owned();
    let written = spawn_blocking(move || write_resolv_conf(&file, &text)).await;
    if let Ok(Err(error)) = written {
        tracing::warn!(
            container = info.id, %error,
            "cannot change the resolvers of a running container: restart it"
        );
    }
}

/// The request of a container that a client has created.
fn request_of(info: &ContainerInfo) -> Result<Request, StandaloneError> {
    if is_of_task(info) {
        let name = &info.name;
        return Err(StandaloneError::Forbidden(format!(
            "container {name} belongs to a service: change the networks of the service"
        )));
    }
    Ok(Request::of(&info.spec)?.unwrap_or_default())
}

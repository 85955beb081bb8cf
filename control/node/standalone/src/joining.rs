//! Connects a container to its networks before it is started, and disconnects it after its end.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use shoal_common::short_id;
use shoal_container_spec::{DnsSettings, HostEntry, Reach, extra_hosts, own_hosts, resolv_conf};
use shoal_containers::{
    AttachedNetwork, ContainerInfo, ContainerSpec, ContainerState, HOST_NETNS, HostResolvers,
};
use shoal_model::docker::EndpointSettings;
use shoal_network::{
    BRIDGE, Endpoint, EndpointRequest, HOST_BINDING, InUse, NetworkDefinition, NetworkRequest,
    endpoint_id,
};

use crate::conversion::NetworkMode;
use crate::endpoints::{self, Names, attach_error};
use crate::error::{StandaloneError, invalid, refused};
use crate::links::links_of;
use crate::ports::{self, Published};
use crate::request::Request;
use crate::standalone::{Shared, is_running};

/// Maximum number of attempts to find a free port in the ranges of a request.
const PORT_ATTEMPTS: u32 = 100;

/// What a container's specification gets from its networks at each start.
pub(crate) struct Joined {
    netns: Option<PathBuf>,
    networks: BTreeMap<String, AttachedNetwork>,
    hosts: Vec<HostEntry>,
    /// Environment variables for linked containers.
    link_env: Vec<String>,
    resolv_conf: Option<String>,
    /// Host name and domain name of another container whose networks it uses.
    names: Option<(Option<String>, Option<String>)>,
}

impl Joined {
    /// Writes it into the specification.
    pub(crate) fn apply(self, spec: &mut ContainerSpec) {
        spec.netns = self.netns;
        spec.networks = self.networks;
        spec.hosts = self.hosts;
        spec.link_env = self.link_env;
        spec.resolv_conf = self.resolv_conf;
        if let Some((hostname, domainname)) = self.names {
            spec.hostname = hostname;
            spec.domainname = domainname;
        }
    }
}

/// The networks that a container is to have.
pub(crate) struct Wanted {
    pub(crate) networks: Vec<NetworkDefinition>,
    pub(crate) requests: Vec<NetworkRequest>,
    /// Name and requested aliases, by the network's id.
    pub(crate) asked: BTreeMap<String, (String, Vec<String>)>,
}

/// The entries for a container itself in its `/etc/hosts`.
pub(crate) fn own_entries(info: &ContainerInfo, endpoint: &Endpoint) -> Vec<HostEntry> {
    let addresses = endpoint.networks.iter().flat_map(|at| {
        [Some(IpAddr::from(at.v4)), at.v6.map(|(address, _)| IpAddr::from(address))]
    });
    let addresses: Vec<IpAddr> = addresses.flatten().collect();
    let hostname = info.spec.hostname.as_deref().unwrap_or(&info.id);
    own_hosts(&addresses, hostname, info.spec.domainname.as_deref())
}

impl Shared {
    /// Connects a container to its networks. Nothing stays connected after an error. `kept` is the
    /// namespace of its last run, if other containers still run in it.
    pub(crate) async fn join(
        &self,
        info: &ContainerInfo,
        request: &Request,
        kept: Option<PathBuf>,
    ) -> Result<Joined, StandaloneError> {
        self.check_ipc(request)?;
        let host = &request.host_config;
        let hostname = info.spec.hostname.as_deref().unwrap_or(&info.id);
        let domain = info.spec.domainname.as_deref();
        let dns = DnsSettings::from(host).or(&self.runtime.defaults().dns);
        match NetworkMode::of(request) {
            NetworkMode::Container(other) => self.join_container(info, &other),
            NetworkMode::Host => {
                let file = HostResolvers::read().await.file;
                let gateway = self.host_gateway(vec![Ipv4Addr::LOCALHOST.into()]);
                Ok(Joined {
                    netns: Some(HOST_NETNS.into()),
                    networks: BTreeMap::new(),
                    hosts: extra_hosts(host, &gateway)?,
                    link_env: Vec::new(),
                    resolv_conf: Some(resolv_conf(&file, dns, Reach::Host)),
                    names: None,
                })
            }
            NetworkMode::Networks if !self.attachments(request).is_empty() => {
                let joined = self.join_networks(info, request, kept).await;
                if joined.is_err() {
                    self.plane.detach(&info.id).await;
                    self.networks.release(&info.id);
                }
                joined
            }
            NetworkMode::None | NetworkMode::Networks => {
                let file = HostResolvers::read().await.file;
                let gateway = self.host_gateway(self.networks.bridge_gateways());
                let mut entries = own_hosts(&[], hostname, domain);
                entries.extend(extra_hosts(host, &gateway)?);
                Ok(Joined {
                    netns: kept,
                    networks: BTreeMap::new(),
                    hosts: entries,
                    link_env: Vec::new(),
                    resolv_conf: Some(resolv_conf(&file, dns, Reach::Host)),
                    names: None,
                })
            }
        }
    }

    /// The warning for a container that publishes ports, if all its networks are internal.
    pub(crate) async fn unreachable_ports(&self, request: &Request) -> Option<String> {
        let mut internal = None;
        for (name, _) in self.attachments(request) {
            internal =
                Some(self.networks.find(name).await.ok().filter(|network| network.internal)?.name);
        }
        Some(format!(
            "network {} is internal: published ports are not reachable without an ordinary one",
            internal?
        ))
    }

    /// Warnings about the driver options of a request's attachments, except for those that a plugin
    /// gets.
    pub(crate) async fn ignored_options(&self, request: &Request) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for (name, settings) in endpoints::wanted(request) {
            let warnings = endpoints::ignored_options(settings);
            let has_plugin = |network: NetworkDefinition| network.plugins.driver.is_some();
            if !warnings.is_empty() && !self.networks.find(name).await.is_ok_and(has_plugin) {
                all.extend(warnings);
            }
        }
        all
    }

    /// The networks of a request, without the default bridge if the daemon has none.
    fn attachments<'r>(&self, request: &'r Request) -> Vec<(&'r str, &'r EndpointSettings)> {
        let mut all = endpoints::wanted(request);
        all.retain(|(name, _)| *name != BRIDGE || self.networks.has_bridge());
        all
    }

    /// The addresses that `host-gateway` stands for, or these on a node without a data plane.
    fn host_gateway(&self, otherwise: Vec<IpAddr>) -> Vec<IpAddr> {
        Some(self.plane.host_gateway()).filter(|known| !known.is_empty()).unwrap_or(otherwise)
    }

    /// Refuses the IPC namespace of a container that does not share it. The runtime could join it
    /// all the same. The runtime reports a container that is missing or does not run.
    fn check_ipc(&self, request: &Request) -> Result<(), StandaloneError> {
        let mode = request.host_config.ipc_mode.as_deref().unwrap_or_default();
        let other = mode.strip_prefix("container:").and_then(|id| self.runtime.inspect(id).ok());
        let Some(ContainerInfo { id, spec, .. }) = other else { return Ok(()) };
        let own = Request::of(&spec)?.and_then(|request| request.host_config.ipc_mode);
        match own.as_deref() {
            Some("private" | "none") => invalid(format!(
                "failed to join IPC namespace: container {id}: non-shareable IPC (hint: use IpcMode:shareable for the donor container)"
            )),
            _ => Ok(()),
        }
    }

    /// Uses the networks, host name and files of another container.
    fn join_container(&self, info: &ContainerInfo, other: &str) -> Result<Joined, StandaloneError> {
        let other = self.runtime.inspect(other).map_err(|error| {
            StandaloneError::Internal(format!("joining network namespace of container: {error}"))
        })?;
        if other.id == info.id {
            return invalid("cannot join own network namespace");
        }
        let of_process = || other.pid.map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
        let of_endpoint = self.plane.endpoint(&other.id).map(|endpoint| endpoint.netns);
        let netns = of_endpoint.or_else(of_process);
        let Some(netns) = netns.filter(|_| is_running(&other)) else {
            let state = match other.state {
                ContainerState::Running => "starting",
                _ if other.has_never_run() => "created",
                _ => "exited",
            };
            return Err(StandaloneError::Conflict(format!(
                "cannot join network namespace of a non running container: container {} is {state}",
                other.name
            )));
        };
        let ContainerSpec { hosts, resolv_conf, hostname, domainname, .. } = other.spec;
        let names = Some((hostname, domainname));
        Ok(Joined {
            netns: Some(netns),
            networks: BTreeMap::new(),
            hosts,
            link_env: Vec::new(),
            resolv_conf,
            names,
        })
    }

    async fn join_networks(
        &self,
        info: &ContainerInfo,
        request: &Request,
        kept: Option<PathBuf>,
    ) -> Result<Joined, StandaloneError> {
        let host = &request.host_config;
        let wanted = self.wanted(info, request).await;
        let wanted = wanted.map_err(endpoints::set_up_error)?;
        let Wanted { networks, requests, asked } = wanted;
        // An interface on a network's parent has a MAC address of its own.
        let shared = networks.iter().zip(self.attachments(request));
        let shared = shared.filter(|(network, _)| !network.driver.has_own_interface());
        let mac = endpoints::mac_address(shared.map(|(_, attachment)| attachment))?;
        let resolvers = host.dns.iter().flatten().filter_map(|server| server.parse().ok());
        let attach = EndpointRequest {
            container: info.id.clone(),
            name: info.name.clone(),
            mac,
            networks: requests,
            ports: Vec::new(),
            resolvers: resolvers.collect(),
            netns: kept,
            clients: request.clients()?,
        };
        let mut published = ports::published(&request.config, host)?;
        let address = networks.iter().find_map(|network| network.options.get(HOST_BINDING));
        let address: Option<IpAddr> = address.and_then(|address| address.parse().ok());
        for port in &mut published {
            port.binding.host_ip = port.binding.host_ip.or(address);
        }
        let endpoint = self.attach(attach, published).await?;
        let mut entries = own_entries(info, &endpoint);
        entries.extend(extra_hosts(host, &self.plane.host_gateway())?);
        entries.extend(self.links(info, request, &networks)?);
        let link_env = self.link_variables(info, request, &networks)?;
        let resolv_conf = Some(self.resolv_conf(request, &networks).await);
        let attached = endpoints::attached(&endpoint, &asked);
        for network in networks {
            self.networks.publish("connect", network, Some(&info.id));
        }
        let netns = Some(endpoint.netns);
        Ok(Joined { netns, networks: attached, hosts: entries, link_env, resolv_conf, names: None })
    }

    /// Finds the networks of a request and records that the container uses them.
    pub(crate) async fn wanted(
        &self,
        info: &ContainerInfo,
        request: &Request,
    ) -> Result<Wanted, StandaloneError> {
        let wanted = self.attachments(request);
        let references: Vec<&str> = wanted.iter().map(|(name, _)| *name).collect();
        let networks = self.networks.reserve(&info.id, &info.name, &references).await?;
        let hostname = info.spec.hostname.as_deref().unwrap_or_default();
        let short = short_id(&info.id);
        let names = Names { known: [&info.name, short], own: [&info.name, hostname] };
        let without_v6 = endpoints::disable_v6(&info.spec.sysctls);
        let (mut requests, mut asked) = (Vec::new(), BTreeMap::new());
        for (network, (_, settings)) in networks.iter().zip(wanted) {
            let aliases = settings.aliases.clone().unwrap_or_default();
            asked.insert(network.id.clone(), (network.name.clone(), aliases));
            let is_link = |(of, _): (&str, _)| of == network.name || of == network.id;
            if network.name == BRIDGE && network.is_closed() && links_of(request).any(is_link) {
                let why = "a link does not allow traffic between them; put both containers on a network of their own";
                return refused("--link on a daemon with --icc=false", why);
            }
            let links = self.name_links(request, network);
            let mut one = endpoints::network_request(network.clone(), settings, names)?;
            if network.plugins.driver.is_some() {
                ports::tell_plugin(&request.config, &request.host_config, &mut one.plugin)?;
            }
            requests.push(NetworkRequest { without_v6, links, ..one });
        }
        Ok(Wanted { networks, requests, asked })
    }

    /// Asks the data plane, with other numbers from the ranges of ports while it refuses them.
    async fn attach(
        &self,
        mut request: EndpointRequest,
        mut published: Vec<Published>,
    ) -> Result<Endpoint, StandaloneError> {
        let mut taken = BTreeSet::new();
        if published.iter().any(Published::is_range) {
            let others = self.runtime.list().into_iter().filter_map(|c| self.plane.endpoint(&c.id));
            let ports = others.flat_map(|endpoint| endpoint.ports);
            taken.extend(ports.map(|port| (port.protocol, port.published)));
            taken.extend(self.plane.own_ports());
        }
        ports::choose(&mut published, &taken);
        let mut attempt = 1;
        loop {
            request.ports = published.iter().map(|port| port.binding.clone()).collect();
            let error = match self.plane.attach(request.clone()).await {
                Ok(endpoint) => return Ok(endpoint),
                Err(error) => error,
            };
            let choose_again =
                |port: &InUse| ports::choose_again(&mut published, &mut taken, port.key);
            if attempt == PORT_ATTEMPTS || !error.downcast_ref().is_some_and(choose_again) {
                let network = request.networks.first().map(|first| first.network.id.as_str());
                let id = endpoint_id(network.unwrap_or_default(), &request.container);
                return Err(attach_error(&request.name, &id, &error));
            }
            attempt += 1;
        }
    }

    /// The file for a container on these networks. Only users' networks have names of containers.
    pub(crate) async fn resolv_conf(
        &self,
        request: &Request,
        networks: &[NetworkDefinition],
    ) -> String {
        let named = networks.iter().any(|network| network.name != BRIDGE);
        self.resolv_conf_from(&HostResolvers::read().await, request, named)
    }

    /// Disconnects a container that does not run from its networks.
    pub(crate) async fn leave(&self, id: &str) {
        self.plane.detach(id).await;
        for network in self.networks.release(id) {
            self.networks.publish("disconnect", network, Some(id));
        }
    }
}

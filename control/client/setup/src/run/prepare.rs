//! Prepares hosts to join: checks all of them, and only then opens firewalls and installs Shoal.
use super::{Host, Options, none_of, packages::Packages};
use crate::{
    HostError, Problem, SetupError,
    plan::{
        cluster::{Membership, Node, versions},
        firewall::Port,
        network::Network,
        package::{Package, choose},
    },
};
use futures_util::future::join_all;
use std::net::SocketAddr;

pub(super) struct Preparation<'a> {
    pub(super) options: &'a Options,
    pub(super) hosts: &'a [Host],
    /// The cluster's nodes, if it exists.
    pub(super) nodes: &'a [Node],
    /// How many of the first hosts become managers. Workers need not accept connections.
    pub(super) managers: usize,
    pub(super) packages: Packages<'a>,
    pub(super) network: Network,
    pub(super) ports: [Port; 2],
    pub(super) open_firewall: bool,
}

struct Installation<'a> {
    host: &'a Host,
    package: &'a Package,
}

/// A host that the others must reach at one of its addresses.
struct Peer {
    name: String,
    addresses: Vec<SocketAddr>,
}

impl Preparation<'_> {
    pub(super) async fn run(&self) -> Result<(), SetupError> {
        let installations = self.check().map_err(SetupError::Rejected)?;
        let mut open = Vec::new();
        // These can only be tested after their firewalls have been opened.
        let mut closed = Vec::new();
        for host in self.hosts.iter().take(self.managers) {
            let addresses = self.network.candidates(&host.facts);
            let peer = Peer { name: host.url().to_owned(), addresses };
            if self.open_firewall && host.facts.firewall.is_some() {
                closed.push(peer);
            } else {
                open.push(peer);
            }
        }
        for node in self.nodes.iter().filter(|node| node.is_working_manager()) {
            let is_named = self
                .hosts
                .iter()
                .take(self.managers)
                .any(|host| host.membership.find(self.nodes) == Ok(node));
            if !is_named && let Ok(address) = node.manager_address.parse::<SocketAddr>() {
                open.push(Peer { name: node.name.clone(), addresses: vec![address] });
            }
        }
        self.check_paths(&open).await.map_err(SetupError::Rejected)?;

        if self.open_firewall {
            let results = join_all(self.hosts.iter().map(|host| self.open_ports(host))).await;
            all_ok(results).map_err(SetupError::Stopped)?;
            self.check_paths(&closed).await.map_err(SetupError::Stopped)?;
        }
        let results = join_all(installations.iter().map(|step| self.install(step))).await;
        all_ok(results).map_err(SetupError::Stopped)
    }

    fn check(&self) -> Result<Vec<Installation<'_>>, Vec<HostError>> {
        let mut in_use = versions(self.nodes);
        in_use.extend(self.hosts.iter().filter_map(|host| host.facts.binary.clone()));
        let has_peers = self.hosts.len() > 1 || !self.nodes.is_empty();
        let mut installations = Vec::new();
        let mut errors = Vec::new();
        for (index, host) in self.hosts.iter().enumerate() {
            let facts = &host.facts;
            let is_outside = host.membership == Membership::Outside;
            let mut problems: Vec<Problem> = Vec::new();
            problems.extend(host.membership.check_joinable(self.nodes).err());
            problems.extend(self.network.check_interfaces(facts).err());
            if is_outside {
                problems.extend(self.network.check_named_addresses(facts).err());
                if index == 0 && self.nodes.is_empty() {
                    problems.extend(self.network.check_default_address(facts).err());
                }
                self.warn_of_shared_hostname(host);
            }
            if has_peers
                && is_outside
                && !self.open_firewall
                && let Some(firewall) = &facts.firewall
            {
                problems.extend(firewall.check(&self.ports).err());
            }
            let mut version = facts.binary.as_ref();
            if version.is_none() || (facts.is_unfinished && is_outside) {
                match choose(&self.packages.available, facts, in_use.first()) {
                    Ok(package) => {
                        problems.extend(facts.obstacles(package));
                        version = Some(&package.version);
                        installations.push(Installation { host, package });
                    }
                    Err(problem) => problems.push(problem),
                }
            } else if let Some(version) = version {
                self.options.say(host.url(), &format!("Shoal {version} is already installed"));
            }
            if let Some(version) = version {
                problems.extend(version.check_compatible(&in_use).err());
                in_use.push(version.clone());
            }
            if self.options.ignore_findings {
                problems.retain(|problem| !problem.is_ignorable());
            }
            errors.extend(problems.into_iter().map(|problem| problem.on(host.url())));
        }
        none_of(errors)?;
        Ok(installations)
    }

    /// Clones of one image often share a hostname. They work, but commands then need node IDs.
    fn warn_of_shared_hostname(&self, host: &Host) {
        let name = &host.facts.hostname;
        let count = self.hosts.iter().filter(|other| other.facts.hostname == *name).count();
        if count > 1 || self.nodes.iter().any(|node| node.name == *name) {
            let warning = format!(
                "warning: another node is also named {name:?}. Rename this host with \
                 `hostnamectl set-hostname`, then restart Shoal on it."
            );
            self.options.say(host.url(), &warning);
        }
    }

    async fn check_paths(&self, peers: &[Peer]) -> Result<(), Vec<HostError>> {
        if self.options.ignore_findings {
            return Ok(());
        }
        all_ok(join_all(self.hosts.iter().map(|host| probe(host, peers))).await)
    }

    async fn open_ports(&self, host: &Host) -> Result<(), HostError> {
        let Some(firewall) = &host.facts.firewall else { return Ok(()) };
        let name = firewall.name();
        for port in self.ports.map(|port| port.to_string()) {
            let opened = host.remote.call("open the firewall", &["open_port", name, &port]).await;
            opened.map_err(|problem| problem.on(host.url()))?;
            self.options.say(host.url(), &format!("opened {port} in {name} to all addresses"));
        }
        Ok(())
    }

    async fn install(&self, step: &Installation<'_>) -> Result<(), HostError> {
        let installed = self.packages.install(step.host, step.package).await;
        installed.map(|_| ()).map_err(|problem| problem.on(step.host.url()))
    }
}

/// Tests the connections from one host to the control ports of its peers.
async fn probe(host: &Host, peers: &[Peer]) -> Result<(), HostError> {
    let others = peers.iter().filter(|peer| peer.name != host.url() && !peer.addresses.is_empty());
    let others: Vec<&Peer> = others.collect();
    let targets: Vec<String> = others.iter().flat_map(|peer| &peer.addresses).map(target).collect();
    let mut words = vec!["probe"];
    words.extend(targets.iter().map(String::as_str));
    let silent = host.remote.call("test the network", &words).await;
    let silent = silent.map_err(|problem| problem.on(host.url()))?;
    // Machines behind separate NATs can have the same address, and then only reach themselves.
    let fails = |address: &SocketAddr| {
        host.facts.addresses.iter().any(|own| own.ip == address.ip())
            || silent.lines().any(|line| line == target(address))
    };
    let Some(peer) = others.iter().find(|peer| peer.addresses.iter().all(fails)) else {
        return Ok(());
    };
    let addresses: Vec<String> = peer.addresses.iter().map(ToString::to_string).collect();
    let addresses = addresses.join(" or ");
    Err(Problem::PeerUnreachable { peer: peer.name.clone(), addresses }.on(host.url()))
}

fn target(address: &SocketAddr) -> String {
    format!("{}/{}", address.ip(), address.port())
}

fn all_ok(results: Vec<Result<(), HostError>>) -> Result<(), Vec<HostError>> {
    none_of(results.into_iter().filter_map(Result::err).collect())
}

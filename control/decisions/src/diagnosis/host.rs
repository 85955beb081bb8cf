//! What would keep a host from working as a node, before it creates or joins a cluster.
use super::{finding, reports};
use crate::subnets::lowest_free;
use ipnetwork::Ipv4Network;
use shoal_model::{ClusterStatus, Fault, Finding, NearlyFullDisk, Severity, Timestamp};
use std::net::{IpAddr, SocketAddr};

/// Smallest MTU of an uplink, bytes. IPv6 needs 1280 (RFC 8200, section 5), and the tunnel 80.
const MIN_UPLINK_MTU: u32 = 1_360;

/// Pools to propose if the chosen one is in use on the host.
const OTHER_POOLS: [&str; 5] =
    ["10.128.0.0/9", "172.24.0.0/13", "10.64.0.0/10", "192.168.128.0/17", "100.64.0.0/10"];

/// Docker on the same host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DockerPresence {
    /// It does not run.
    #[default]
    None,
    /// Its daemon runs.
    Engine,
    /// Its daemon runs, and is a member of a Docker swarm.
    Swarm,
}

/// How a WSL2 virtual machine is connected to Windows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WslNetwork {
    /// The default mode. Windows reaches the machine at this address.
    Nat(IpAddr),
    /// The machine shares the addresses of Windows.
    Mirrored,
}

/// Answer of a manager that the host is to join.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagerProbe {
    /// Its address.
    pub addr: SocketAddr,
    /// Why it did not answer. `None`: it did.
    pub error: Option<String>,
    /// Seconds by which the host's clock is ahead of the manager's, if the manager sent its time.
    pub clock_ahead_seconds: Option<i64>,
}

/// What was found on a host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostFacts {
    /// Host name.
    pub hostname: String,
    /// Missing features of the kernel and missing file systems, each with its remedy.
    pub missing: Vec<(String, String)>,
    /// Missing cgroup controllers.
    pub missing_controllers: Vec<String>,
    /// Whether the kernel cannot limit the files of a process.
    pub lacks_landlock: bool,
    /// Ports that the node needs and another program uses, as `2377/tcp`.
    pub busy_ports: Vec<String>,
    /// An address that the node is to advertise and the host does not have, and the host's own.
    pub translated: Option<(IpAddr, IpAddr)>,
    /// Name and MTU of the interface to the other nodes.
    pub uplink: Option<(String, u32)>,
    /// Address pools of the new cluster; empty for a host that joins one.
    pub pools: Vec<Ipv4Network>,
    /// Prefix length of the networks' subnets.
    pub subnet_size: u8,
    /// Networks that the host reaches, with the interface of each.
    pub routes: Vec<(Ipv4Network, String)>,
    /// Whether Docker runs.
    pub docker: DockerPresence,
    /// The kernel's release, if it is older than any that Shoal is tested on.
    pub untested_kernel: Option<String>,
    /// Set if the host is a WSL2 virtual machine.
    pub wsl: Option<WslNetwork>,
    /// Managers to join.
    pub managers: Vec<ManagerProbe>,
    /// The disk for the node's state, if it is nearly full.
    pub disk: Option<NearlyFullDisk>,
}

/// What is wrong with the host. With a critical finding the node would not work.
pub fn check_host(facts: &HostFacts, now: Timestamp) -> ClusterStatus {
    let object = format!("node {}", facts.hostname);
    let mut found = Vec::new();
    let mut add = |severity, fault, what: String, remedy: String| {
        found.push(finding(severity, fault, &object, what, remedy));
    };
    for (what, remedy) in &facts.missing {
        add(Severity::Critical, Fault::HostUnsuitable, what.clone(), remedy.clone());
    }
    if !facts.missing_controllers.is_empty() {
        let names = facts.missing_controllers.join(", ");
        add(
            Severity::Warning,
            Fault::HostUnsuitable,
            format!("the cgroup controllers {names} are off, so containers cannot be limited"),
            "boot the kernel without cgroup_disable, and with cgroup_enable=memory where it is off by \
             default"
                .to_owned(),
        );
    }
    if facts.lacks_landlock {
        add(
            Severity::Notice,
            Fault::HostUnsuitable,
            "Landlock is off, so the process that reads the tunnel's packets can use all files"
                .to_owned(),
            "boot a kernel that has it, with landlock in its parameter lsm=".to_owned(),
        );
    }
    for port in &facts.busy_ports {
        let swarm = match facts.docker {
            DockerPresence::Swarm => ", perhaps Docker's swarm (`docker swarm leave`)",
            _ => "",
        };
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let option = match protocol {
            "udp" => "--data-path-port",
            _ => "--listen-addr and --advertise-addr",
        };
        add(
            Severity::Critical,
            Fault::PortConflict,
            format!("another process uses port {port}"),
            format!(
                "stop it{swarm}; `ss -lnp 'sport = :{number}'` shows the process; or choose \
                 another port with {option}"
            ),
        );
    }
    // It may as well be a typing error.
    if let Some((public, own)) = facts.translated {
        add(
            Severity::Notice,
            Fault::PortBlocked,
            format!(
                "{public} is not an address of this host, so Shoal assumes that it belongs to a NAT router"
            ),
            format!(
                "configure the router to forward the control port and the data path port to {own}"
            ),
        );
    }
    if let Some((name, mtu)) = facts.uplink.as_ref().filter(|(_, mtu)| *mtu < MIN_UPLINK_MTU) {
        add(
            Severity::Warning,
            Fault::SmallMtu,
            format!("the MTU of {name} is {mtu} bytes, and the overlay needs {MIN_UPLINK_MTU}"),
            format!(
                "if this is a VPN interface, give the overlay another interface \
                 (`--data-path-addr`), since the overlay is already encrypted; otherwise raise \
                 the MTU: `ip link set {name} mtu 1500`"
            ),
        );
    }
    found.extend(address_conflicts(&object, facts));
    found.extend(facts.untested_kernel.as_deref().map(|release| untested_kernel(&object, release)));
    found.extend(facts.wsl.map(|network| wsl(&object, network)));
    found.extend(docker(&object, facts));
    found.extend(managers(&object, facts));
    if let Some(disk) = &facts.disk {
        let disk = reports::nearly_full(&object, &facts.hostname, disk);
        found.push(Finding { since: None, ..disk });
    }
    ClusterStatus::new(now, None, found)
}

/// Networks avoid the host's routes, unless those cover the pools.
fn address_conflicts(object: &str, facts: &HostFacts) -> Option<Finding> {
    let routes = facts.routes.iter().map(|(route, _)| route);
    if lowest_free(&facts.pools, facts.subnet_size, routes).is_some() {
        return None;
    }
    let conflict = |pool: &Ipv4Network| {
        let overlapping = facts.routes.iter().filter(|(route, _)| route.overlaps(*pool));
        overlapping.min_by_key(|(route, _)| route.prefix())
    };
    let (pool, (route, interface)) =
        facts.pools.iter().find_map(|pool| Some((pool, conflict(pool)?)))?;
    let what = format!(
        "the cluster's networks get addresses from {pool}, and {route} is in use on {interface}: \
         containers will not reach all of it"
    );
    let other = OTHER_POOLS.iter().find(|text| {
        let pool: Result<Ipv4Network, _> = text.parse();
        pool.is_ok_and(|pool| conflict(&pool).is_none())
    });
    let other = other.unwrap_or(&"RANGE");
    let remedy = format!("choose another range: `--default-addr-pool {other}`");
    Some(finding(Severity::Critical, Fault::AddressConflict, object, what, remedy))
}

fn untested_kernel(object: &str, release: &str) -> Finding {
    let what = format!("Linux {release} is not supported, and may reject Shoal's eBPF programs");
    let remedy = "boot Linux 6.1 or newer; on Ubuntu 22.04, install linux-generic-hwe-22.04";
    finding(Severity::Warning, Fault::HostUnsuitable, object, what, remedy.to_owned())
}

/// WSL forwards only ports that have a socket, and the load balancer needs none.
fn wsl(object: &str, network: WslNetwork) -> Finding {
    let what = "this host runs in WSL2, so Windows cannot reach published ports at localhost";
    let remedy = match network {
        WslNetwork::Nat(address) => format!(
            "from Windows, use http://{address}:PORT; the address can change when WSL restarts, \
             and `shoal doctor` shows the current one"
        ),
        WslNetwork::Mirrored => "set networkingMode=nat in .wslconfig and restart WSL; \
             `shoal doctor` then shows the address to use"
            .to_owned(),
    };
    finding(Severity::Notice, Fault::PortBlocked, object, what.to_owned(), remedy)
}

fn docker(object: &str, facts: &HostFacts) -> Option<Finding> {
    let (severity, what, remedy) = match facts.docker {
        DockerPresence::None => return None,
        DockerPresence::Engine => (
            Severity::Notice,
            "Docker's daemon runs here, too, and keeps its socket",
            "for Docker's client, set DOCKER_HOST=unix:///run/shoal/shoal.sock",
        ),
        DockerPresence::Swarm => (
            Severity::Warning,
            "this host is a member of a Docker swarm, which may publish the same ports",
            "leave that swarm (`docker swarm leave`), or publish other ports here",
        ),
    };
    Some(finding(severity, Fault::DockerPresent, object, what.to_owned(), remedy))
}

/// One manager that answers is enough.
fn managers(object: &str, facts: &HostFacts) -> Option<Finding> {
    let answered = facts.managers.iter().find(|manager| manager.error.is_none());
    if let Some(manager) = answered {
        let ahead = manager.clock_ahead_seconds?;
        let wrong = ahead.abs() >= reports::MAX_CLOCK_OFFSET;
        return wrong.then(|| reports::wrong_clock(&facts.hostname, ahead, "the manager's"));
    }
    let manager = facts.managers.first()?;
    let error = manager.error.as_deref().unwrap_or_default();
    let what = format!("the manager at {} does not respond: {error}", manager.addr);
    let remedy = format!(
        "check the address, and open port {}/tcp to it in all firewalls on the path",
        manager.addr.port()
    );
    Some(finding(Severity::Critical, Fault::ManagersUnreachable, object, what, remedy))
}

#[cfg(test)]
mod tests;

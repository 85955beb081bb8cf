//! Gathers the facts by which a host is judged before it creates or joins a cluster. Nothing is
//! changed: ports are bound for a moment, and managers are only asked for their time.
use crate::{docker_host::docker_presence, record::Record};
use anyhow::Result;
use futures_util::future::join_all;
use ipnetwork::{IpNetwork, Ipv4Network};
use shoal_agent::nearly_full_disk;
use shoal_common::Mounts;
use shoal_decisions::{HostFacts, ManagerProbe};
use shoal_identity::fetch_clock_offset;
use shoal_lb::HostProbe;
use shoal_links::Links;
use shoal_model::{HostCheckRequest, Timestamp};
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::Path,
};

/// Default port of the overlay.
pub(crate) const DATA_PATH_PORT: u16 = 51_820;
/// Default pool of subnets (Docker's).
const ADDRESS_POOL: &str = "10.0.0.0/8";
/// Default prefix length of a subnet (Docker's).
const SUBNET_SIZE: u8 = 24;
/// cgroup controllers that limit containers.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Gathers the facts that depend on no address. `disk` is a directory on the disk for the node's state.
pub(crate) fn of_machine(hostname: String, kernel: &HostProbe, disk: &Path) -> HostFacts {
    let missing = shoal_lb::problems(kernel).into_iter();
    HostFacts {
        hostname,
        missing: missing.map(|problem| (problem.what, problem.remedy)).collect(),
        missing_controllers: missing_controllers(&enabled_controllers()),
        lacks_landlock: !shoal_confine::has_landlock(),
        untested_kernel: is_untested(&kernel.release).then(|| kernel.release.clone()),
        subnet_size: SUBNET_SIZE,
        docker: docker_presence(),
        disk: nearly_full_disk(disk, Timestamp::default()),
        ..HostFacts::default()
    }
}

/// No check loads the eBPF programs on a kernel before 6.1.
fn is_untested(release: &str) -> bool {
    let numbers = release.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    numbers.lt([6, 1])
}

/// Adds the facts for a node with the addresses in `record`.
pub(crate) async fn with_network(
    machine: HostFacts,
    links: &Links,
    request: &HostCheckRequest,
    managers: &[SocketAddr],
    record: &Record,
) -> HostFacts {
    let is_new = managers.is_empty();
    let managers = join_all(managers.iter().copied().map(probe)).await;
    let uplink = links.uplink_for(record.local()).await.ok();
    HostFacts {
        busy_ports: busy_ports(record.listen(), request.data_path_port),
        translated: record.local.map(|local| (record.data_path, local)),
        uplink: uplink.map(|uplink| (uplink.ifname, uplink.mtu)),
        pools: if is_new { pools(&request.default_addr_pool) } else { Vec::new() },
        subnet_size: if request.subnet_size == 0 { SUBNET_SIZE } else { request.subnet_size },
        routes: routes(links).await.unwrap_or_else(|error| {
            tracing::warn!("cannot compare the host's routes with the address pools: {error:#}");
            Vec::new()
        }),
        managers,
        ..machine
    }
}

async fn probe(addr: SocketAddr) -> ManagerProbe {
    match fetch_clock_offset(addr).await {
        Ok(seconds) => ManagerProbe { addr, error: None, clock_ahead_seconds: Some(seconds) },
        Err(error) => {
            ManagerProbe { addr, error: Some(error.to_string()), clock_ahead_seconds: None }
        }
    }
}

/// The ports among those that the node needs that are in use.
fn busy_ports(listen: SocketAddr, data_path_port: u16) -> Vec<String> {
    let data_path_port = if data_path_port == 0 { DATA_PATH_PORT } else { data_path_port };
    let control = is_busy(TcpListener::bind(listen)).then(|| format!("{}/tcp", listen.port()));
    let data_path = is_busy(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, data_path_port)));
    let data_path = data_path.then(|| format!("{data_path_port}/udp"));
    control.into_iter().chain(data_path).collect()
}

/// Whether binding failed because another socket has the port.
pub(crate) fn is_busy<T>(bound: io::Result<T>) -> bool {
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Invalid pools are refused when the cluster is created.
fn pools(requested: &[String]) -> Vec<Ipv4Network> {
    let default = [ADDRESS_POOL.to_owned()];
    let texts = if requested.is_empty() { &default[..] } else { requested };
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

/// IPv4 networks that the host reaches by another route than the default one, each with its
/// interface.
async fn routes(links: &Links) -> Result<Vec<(Ipv4Network, String)>> {
    let routes = links.reached_networks().await?.into_iter().filter_map(|(to, link)| match to {
        IpNetwork::V4(to) => Some((to, link)),
        IpNetwork::V6(_) => None,
    });
    Ok(routes.collect())
}

/// Names of the controllers of cgroup v2 and of the mounted hierarchies of version 1.
fn enabled_controllers() -> String {
    let unified = shoal_lb::cgroup_root().map(|root| root.join("cgroup.controllers"));
    let unified = unified.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
    let mounts = Mounts::read().unwrap_or_default();
    let version_1 = mounts.iter().filter(|mount| mount.file_system == "cgroup");
    let version_1 = version_1.map(|mount| mount.options.replace(',', " "));
    [unified].into_iter().chain(version_1).collect::<Vec<_>>().join(" ")
}

fn missing_controllers(enabled: &str) -> Vec<String> {
    let is_missing = |name: &&str| !enabled.split_whitespace().any(|enabled| enabled == *name);
    CONTROLLERS.into_iter().filter(is_missing).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::eventually;

    #[test]
    fn a_port_is_busy_while_another_program_has_it() {
        let control = TcpListener::bind("127.0.0.1:0").unwrap();
        let data_path = UdpSocket::bind("0.0.0.0:0").unwrap();
        let listen = control.local_addr().unwrap();
        let port = data_path.local_addr().unwrap().port();
        let expected = [format!("{}/tcp", listen.port()), format!("{port}/udp")];
        assert_eq!(busy_ports(listen, port), expected);
        drop((control, data_path));
        // A child process of another test has copies of the sockets until it runs its program.
        eventually("the ports are free", || busy_ports(listen, port).is_empty());
    }

    #[test]
    fn kernels_before_6_1_are_untested() {
        for release in ["5.15.0-91-generic", "5.14.0-427.el9.x86_64", "6.0.19"] {
            assert!(is_untested(release), "{release}");
        }
        for release in ["6.1.0-50-amd64", "6.12.43+deb12-amd64", "6.1-rc1", "7.0.0"] {
            assert!(!is_untested(release), "{release}");
        }
    }

    #[test]
    fn missing_controllers_are_named() {
        assert_eq!(
            missing_controllers("cpuset cpu io memory hugetlb pids\n"),
            Vec::<String>::new()
        );
        assert_eq!(missing_controllers("cpuset cpu rw pids"), ["memory"]);
    }
}

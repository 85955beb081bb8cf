//! Ports published on this node alone: of tasks (publish mode `host`) and of single containers. A
//! socket reserves each port, so that no other process of the host gets it.
//!
//! The sockets are only bound. The load balancer's programs take the packets before they reach a
//! socket. The sockets close with the daemon, and the next daemon binds them again. A container
//! without IPv6 is reached over IPv6 all the same, by a [`relay`].
//!
//! A large range would need more sockets than the daemon may have, and would leave the host no ports
//! for its own connections. So only a part of it has sockets, and only servers stand in its way.
mod addresses;
mod families;
mod own;
mod relay;
mod servers;

pub(crate) use addresses::{answers_at, on_node, task_bindings};
pub(crate) use families::ipv4_only_here;
pub(crate) use own::OwnPorts;
pub(crate) use relay::stand_in;
pub(crate) use servers::tcp_listeners;

use crate::PortBinding;
use anyhow::{Error, Result, bail};
use rustix::{
    net::sockopt::set_ip_freebind,
    process::{Resource, getrlimit},
};
use servers::PortSet;
use shoal_lb::MAX_HOST_PORTS;
use shoal_links::has_ipv6;
use shoal_model::PortKey;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use tokio::task::JoinSet;

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
/// Number of attempts to find a port that is free in both address families and in the routing mesh,
/// which may have more than half of those that the kernel chooses from.
const ATTEMPTS: u32 = 64;
/// A container with more ports than this does not need a socket for each.
const MAX_FEW: usize = 256;
/// Such containers get no more sockets once this many ports have some, or once these take half of the
/// daemon's files. The host has 28,232 ports for its own connections by default.
const MAX_RESERVED: usize = 16_384;

/// A reserved port: its socket for IPv4, and the relay for IPv6.
type Reserved = (Option<Socket>, Option<JoinSet<()>>);

/// The reserved ports by task or single container. Their number is bounded by the ports of this
/// node's containers.
#[derive(Debug, Default)]
pub(crate) struct HostPorts {
    by_owner: BTreeMap<String, Owned>,
    /// The ports of all owners.
    all: PortSet,
    /// The `shoal net` process. A large range may have the ports that it sends from.
    pub(crate) net_pid: u32,
}

#[derive(Debug, Default)]
struct Owned {
    ports: Vec<PortBinding>,
    sockets: Vec<Reserved>,
}

impl HostPorts {
    /// Reserves a container's ports, or none if one is in use or if they are too many for the load
    /// balancer, which would refuse all further changes. Returns them with their numbers. For
    /// port 0 the kernel chooses a port of `net.ipv4.ip_local_port_range`, as with Docker, but none for
    /// which `avoid` is true. Must be called in a tokio runtime.
    pub(crate) fn take(
        &mut self,
        owner: &str,
        ports: &[PortBinding],
        avoid: impl Fn(PortKey) -> bool,
    ) -> Result<Vec<PortBinding>> {
        self.release(owner);
        let others = self.all.0.len();
        if others + ports.len() > MAX_HOST_PORTS as usize {
            bail!(
                "cannot publish {} ports: a node has at most {MAX_HOST_PORTS} ports of its own, \
                 and its other containers have {others}",
                ports.len()
            );
        }
        let mut owned = Owned::default();
        let added = self.add(&mut owned, ports, avoid, getrlimit(Resource::Nofile).current);
        let (taken, without) = (owned.ports.clone(), owned.ports.len() - owned.sockets.len());
        self.by_owner.insert(owner.to_owned(), owned);
        added.inspect_err(|_| self.release(owner))?;
        if without > 0 {
            tracing::info!(
                container = owner,
                "{without} of its ports have no socket: they are reachable over IPv6 only if it \
                 has an IPv6 address"
            );
        }
        Ok(taken)
    }

    /// Reserves the ports of a container that an earlier daemon has started. After an error they have
    /// no sockets, but no other container gets them.
    pub(crate) fn adopt(&mut self, owner: &str, ports: &[PortBinding]) -> Result<()> {
        self.take(owner, ports, |_| false).map(drop).inspect_err(|_| {
            self.all
                .0
                .extend(ports.iter().map(|port| ((port.protocol, port.published), port.host_ip)));
            let owned = Owned { ports: ports.to_vec(), sockets: Vec::new() };
            self.by_owner.insert(owner.to_owned(), owned);
        })
    }

    /// Adds ports until one fails. `files` is the number of files that the daemon may open.
    fn add(
        &mut self,
        owned: &mut Owned,
        ports: &[PortBinding],
        avoid: impl Fn(PortKey) -> bool,
        files: Option<u64>,
    ) -> Result<()> {
        let with_v6 = has_ipv6();
        let reserved: usize = self.by_owner.values().map(|other| other.sockets.len()).sum();
        let (room, servers) = if ports.len() <= MAX_FEW {
            check_files(reserved + ports.len(), with_v6, files)?;
            (ports.len(), None)
        } else {
            let half = files.and_then(|files| usize::try_from(files / 2).ok());
            let most = half.unwrap_or(usize::MAX) / if with_v6 { 2 } else { 1 };
            let servers = servers::of_host(&[self.net_pid, std::process::id()]);
            (most.min(MAX_RESERVED).saturating_sub(reserved), Some(servers))
        };
        for (index, port) in ports.iter().enumerate() {
            // A port at several addresses gets one number for all of them, if that is free.
            let is_same = |last: &PortBinding| {
                (last.protocol, last.published, last.target) == (port.protocol, 0, port.target)
                    && port.published == 0
            };
            let chosen = owned.ports.last().filter(|last| {
                let again = PortBinding { published: last.published, ..port.clone() };
                ports[..index].last().is_some_and(is_same)
                    && !self.all.has((last.protocol, last.published), port.host_ip)
                    && reserve(&again, with_v6, |_| false).is_ok()
            });
            let port = &PortBinding { published: chosen.unwrap_or(port).published, ..port.clone() };
            let key = (port.protocol, port.published);
            let in_use = || Error::msg(InUse::of(port));
            if self.all.has(key, port.host_ip) {
                return Err(in_use());
            }
            let is_free = || servers.as_ref().is_some_and(|all| !all.has(key, port.host_ip));
            let has_room = owned.sockets.len() < room;
            let mut published = port.published;
            if has_room || published == 0 {
                match reserve(port, with_v6, |key| avoid(key) || self.all.has(key, port.host_ip)) {
                    Ok((reservation, number)) => {
                        owned.sockets.extend(has_room.then_some(reservation));
                        published = number;
                    }
                    // A connection of the host has it as its source port.
                    Err(error) if error.is::<InUse>() && is_free() => {}
                    Err(error) => return Err(error),
                }
            } else if !is_free() {
                return Err(in_use());
            }
            self.all.0.insert(((port.protocol, published), port.host_ip));
            owned.ports.push(PortBinding { published, ..port.clone() });
        }
        Ok(())
    }

    /// Frees a container's ports.
    pub(crate) fn release(&mut self, owner: &str) {
        for port in self.by_owner.remove(owner).into_iter().flat_map(|owned| owned.ports) {
            self.all.0.remove(&((port.protocol, port.published), port.host_ip));
        }
    }
}

/// Refuses ports whose sockets would take more than four fifths of the files that the daemon may
/// open. Without the rest it could neither write its state nor talk to other nodes.
fn check_files(ports: usize, with_v6: bool, limit: Option<u64>) -> Result<()> {
    let sockets = ports as u64 * if with_v6 { 2 } else { 1 };
    let needed = (sockets * 5).div_ceil(4);
    if let Some(limit) = limit.filter(|limit| *limit < needed) {
        bail!(
            "cannot publish {ports} ports on this node: for that the daemon must be allowed {needed} \
             open files, not {limit}; raise LimitNOFILE, or publish fewer"
        );
    }
    Ok(())
}

/// Refuses ports at an address that the host does not have, as Docker does for single containers.
pub(crate) fn check_addresses(ports: &[PortBinding]) -> Result<()> {
    for address in BTreeSet::from_iter(ports.iter().filter_map(|port| port.host_ip)) {
        if let Err(error) = std::net::UdpSocket::bind((address, 0))
            && error.kind() == ErrorKind::AddrNotAvailable
        {
            return Err(
                Error::new(error).context(format!("{address} is not an address of this node"))
            );
        }
    }
    Ok(())
}

fn reserve(
    port: &PortBinding,
    with_v6: bool,
    avoid: impl Fn(PortKey) -> bool,
) -> Result<(Reserved, u16)> {
    let (kind, protocol, name) = match port.protocol {
        TCP => (Type::STREAM, Protocol::TCP, "tcp"),
        UDP => (Type::DGRAM, Protocol::UDP, "udp"),
        other => bail!("cannot publish a port of IP protocol {other}"),
    };
    let address = port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let bind = || -> std::io::Result<(Reserved, u16)> {
        let relayed = |on, number| {
            Ok(((None, Some(relay::start(kind, protocol, Some(on), number)?)), number))
        };
        if let (IpAddr::V6(on), 1..) = (address, port.published) {
            return relayed(on, port.published);
        }
        let address = SocketAddr::new(address, port.published);
        let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        // A task's node may get the address later.
        set_ip_freebind(&socket, true)?;
        socket.bind(&address.into())?;
        let number = socket.local_addr()?.as_socket().map_or(0, |address| address.port());
        if port.published == 0 && avoid((port.protocol, number)) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let relay = match port.host_ip {
            None if with_v6 => Some(relay::start(kind, protocol, None, number)?),
            Some(IpAddr::V6(on)) => {
                // The socket has only found a free port.
                drop(socket);
                return relayed(on, number);
            }
            _ => None,
        };
        Ok(((Some(socket), relay), number))
    };
    let mut bound = bind();
    // The number that the kernel chooses for IPv4 may be in use for IPv6.
    for _ in 1..ATTEMPTS {
        if port.published != 0 || bound.is_ok() {
            break;
        }
        bound = bind();
    }
    bound.map_err(|error| {
        let why = match (error.kind(), port.published) {
            (ErrorKind::AddrInUse, 0) => {
                format!("no port is left to publish target port {}/{name} on", port.target)
            }
            (ErrorKind::AddrInUse, _) => return Error::new(error).context(InUse::of(port)),
            // Such as too many open files.
            _ => format!("cannot publish target port {}/{name}", port.target),
        };
        Error::new(error).context(why)
    })
}

/// A port that cannot be published, as something else has it.
#[derive(Debug)]
pub struct InUse {
    /// Its protocol and number.
    pub key: PortKey,
    address: Option<IpAddr>,
    /// Who has it, if that is known.
    pub holder: Option<String>,
}

impl InUse {
    /// The error for this port.
    pub fn of(port: &PortBinding) -> InUse {
        InUse { key: (port.protocol, port.published), address: port.host_ip, holder: None }
    }

    /// The error in Docker's words, which clients search for, and then who has the port.
    pub fn in_dockers_words(&self) -> String {
        let address = self.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let address = SocketAddr::new(address, self.key.1);
        let holder = self.holder.as_ref().map(|name| format!(" by {name}; publish another port"));
        format!(
            "Bind for {address} failed: port is already allocated{}",
            holder.unwrap_or_default()
        )
    }
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (protocol, port) = (if self.key.0 == UDP { "udp" } else { "tcp" }, self.key.1);
        write!(
            f,
            "port {port}/{protocol} is already in use on this node: {}",
            self.in_dockers_words()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::wait_for;

    fn port(protocol: u8, published: u16) -> PortBinding {
        PortBinding { protocol, published, target: 80, host_ip: None }
    }

    #[tokio::test]
    async fn a_port_is_one_tasks_until_it_gives_it_back() {
        let mut ports = HostPorts::default();
        let taken = ports.take("a", &[port(TCP, 0), port(UDP, 0)], |_| false).unwrap();
        assert!(taken.iter().all(|p| p.published > 1_023 && p.target == 80), "{taken:?}");
        let same = port(TCP, taken[0].published);
        let error = ports.take("b", &[port(TCP, 0), same.clone()], |_| false).unwrap_err();
        let expected = format!(
            "port {0}/tcp is already in use on this node: Bind for 0.0.0.0:{0} failed: port is \
             already allocated",
            same.published
        );
        assert_eq!(error.to_string(), expected);
        ports.release("a");
        // A child process of another test has a copy of the socket until it runs its program. The
        // pauses block the runtime, so `ports` itself cannot free the port meanwhile.
        let again = wait_for("the port is free", || {
            ports.take("b", std::slice::from_ref(&same), |_| false).ok()
        });
        assert_eq!(again, [same]);
    }

    #[tokio::test]
    async fn a_port_of_the_routing_mesh_is_not_chosen() {
        let of_mesh = |(_, number): PortKey| number % 8 < 4;
        let taken = HostPorts::default().take("a", &vec![port(UDP, 0); 40], of_mesh).unwrap();
        assert!(!taken.iter().any(|port| of_mesh((UDP, port.published))), "{taken:?}");
    }

    #[tokio::test]
    async fn a_node_has_no_more_ports_than_its_load_balancer() {
        let mut ports = HostPorts::default();
        ports.take("a", &[port(TCP, 0)], |_| false).unwrap();
        let many = vec![port(TCP, 0); MAX_HOST_PORTS as usize];
        let error = ports.take("b", &many, |_| false).unwrap_err().to_string();
        assert_eq!(
            error,
            "cannot publish 131070 ports: a node has at most 131070 ports of its own, and its other \
             containers have 1"
        );
    }

    #[tokio::test]
    async fn a_large_range_needs_few_files_and_yields_only_to_servers() {
        let address: IpAddr = [127, 0, 0, 9].into();
        let on = |published| PortBinding { host_ip: Some(address), ..port(UDP, published) };
        let server = std::net::UdpSocket::bind((address, 0)).unwrap();
        let number = server.local_addr().unwrap().port();
        // Other programs of this machine have ports on all addresses.
        let others = servers::of_host(&[]);
        let free = (1_024..32_768).filter(|port| !others.has((UDP, *port), Some(address)));
        let mut range: Vec<PortBinding> = free.take(2_000).map(on).collect();
        let (mut ports, mut owned) = (HostPorts::default(), Owned::default());
        ports.add(&mut owned, &range, |_| false, Some(40)).unwrap();
        assert!(owned.ports == range && owned.sockets.len() <= 20, "{}", owned.sockets.len());
        let last = ports.take("b", &range[1_999..], |_| false);
        assert!(last.unwrap_err().is::<InUse>(), "it has no socket, and is taken");
        drop(owned);
        range.push(on(number));
        let refused = HostPorts::default().add(&mut Owned::default(), &range, |_| false, Some(40));
        assert_eq!(refused.unwrap_err().downcast_ref::<InUse>().unwrap().key, (UDP, number));
    }

    #[test]
    fn ports_leave_the_daemon_files_for_its_other_work() {
        check_files(MAX_RESERVED, true, Some(40_960)).unwrap();
        check_files(10_000, false, Some(20_000)).unwrap();
        let error = check_files(10_000, true, Some(20_000)).unwrap_err().to_string();
        assert!(error.contains("25000 open files, not 20000; raise LimitNOFILE"), "{error}");
    }

    #[tokio::test]
    async fn containers_share_a_port_on_different_addresses() {
        let on = |address: &str, published| PortBinding {
            host_ip: Some(address.parse().unwrap()),
            ..port(TCP, published)
        };
        let mut ports = HostPorts::default();
        let taken = ports.take("a", &[on("127.0.0.1", 0)], |_| false).unwrap();
        let number = taken[0].published;
        ports.take("b", &[on("127.0.0.2", number)], |_| false).unwrap();
        assert!(ports.take("c", &[on("127.0.0.2", number)], |_| false).is_err());
        assert!(ports.take("c", &[port(TCP, number)], |_| false).is_err(), "all addresses");
        let both = ports.take("d", &[on("127.0.0.3", 0), on("127.0.0.4", 0)], |_| false).unwrap();
        assert_eq!(both[0].published, both[1].published, "one port at two addresses");
    }
}

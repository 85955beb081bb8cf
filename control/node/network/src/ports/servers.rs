//! The ports at which programs of the host wait for clients, from the kernel's lists of sockets.
use super::{TCP, UDP};
use shoal_model::PortKey;
use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

/// States in the lists: `TCP_LISTEN`, and `TCP_CLOSE` for a socket of UDP that is not connected.
const LISTS: [(&str, u8, &str); 4] =
    [("tcp", TCP, "0A"), ("tcp6", TCP, "0A"), ("udp", UDP, "07"), ("udp6", UDP, "07")];
/// Position of the socket's inode in a line.
const INODE_COLUMN: usize = 9;

/// Ports, each with the address that it is at. `None`: all addresses.
#[derive(Debug, Default)]
pub(super) struct PortSet(pub(super) BTreeSet<(PortKey, Option<IpAddr>)>);

impl PortSet {
    /// Whether the port is taken at this address, or at any for `None`.
    pub(super) fn has(&self, key: PortKey, address: Option<IpAddr>) -> bool {
        let meet = |a: IpAddr, b: IpAddr| {
            a == b || a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified())
        };
        self.addresses(key).any(|other| other.zip(address).is_none_or(|(a, b)| meet(a, b)))
    }

    /// The addresses at which a port is taken.
    pub(super) fn addresses(&self, key: PortKey) -> impl Iterator<Item = Option<IpAddr>> {
        let same = self.0.range((key, None)..).take_while(move |(other, _)| *other == key);
        same.map(|(_, address)| *address)
    }
}

/// Those of this thread's network namespace. The processes in `senders` have sockets of UDP that only
/// send, from ports that the kernel has chosen; these do not count.
pub(super) fn of_host(senders: &[u32]) -> PortSet {
    let files = senders.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    let files = files.flatten().filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let of_senders: BTreeSet<PathBuf> = files.collect();
    let mut servers = PortSet::default();
    for (list, protocol, state) in LISTS {
        let text = fs::read_to_string(format!("/proc/thread-self/net/{list}")).unwrap_or_default();
        for line in text.lines() {
            let Some((address, port)) = server(line, state) else { continue };
            let inode = line.split_whitespace().nth(INODE_COLUMN).unwrap_or_default();
            let sends = protocol == UDP
                && address.is_none_or(|address| address.is_unspecified())
                && of_senders.contains(&PathBuf::from(format!("socket:[{inode}]")));
            if !sends {
                servers.0.insert(((protocol, port), address));
            }
        }
    }
    servers
}

/// Where programs of the host accept TCP connections. `0.0.0.0` also stands for `::`.
pub(crate) fn tcp_listeners() -> Vec<SocketAddr> {
    let listeners = of_host(&[]).0.into_iter().filter(|((protocol, _), _)| *protocol == TCP);
    let everywhere = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    listeners
        .map(|((_, port), address)| SocketAddr::new(address.unwrap_or(everywhere), port))
        .collect()
}

/// Address and port of a line with this state (proc_net(5)).
fn server(line: &str, state: &str) -> Option<(Option<IpAddr>, u16)> {
    let mut words = line.split_whitespace().skip(1);
    let (address, port) = words.next()?.split_once(':')?;
    words.nth(1).filter(|word| *word == state)?;
    // The kernel writes each four bytes as a number in the host's byte order.
    let word = |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok();
    let words = (0..address.len()).step_by(8).map(|at| word(at).map(u32::to_ne_bytes));
    let bytes = words.collect::<Option<Vec<_>>>()?.concat();
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => Some(IpAddr::from(v4)),
        // `::` mostly stands for both families.
        Err(_) => Some(IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?).to_canonical())
            .filter(|address| !address.is_unspecified()),
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_socket_that_the_tunnel_sends_from_is_no_server() {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        let key = (UDP, socket.local_addr().unwrap().port());
        assert!(of_host(&[]).has(key, None));
        assert!(!of_host(&[std::process::id()]).has(key, None));
    }

    #[test]
    fn a_listener_is_a_server_at_its_address_and_a_client_is_none() {
        let listener = TcpListener::bind("127.0.0.3:0").unwrap();
        let at = listener.local_addr().unwrap();
        let client = TcpStream::connect(at).unwrap();
        let (servers, own) = (of_host(&[]), client.local_addr().unwrap());
        for (address, expected) in
            [(None, true), (Some(at.ip()), true), (Some([127, 0, 0, 4].into()), false)]
        {
            assert_eq!(servers.has((TCP, at.port()), address), expected, "{address:?}");
        }
        assert!(!servers.has((TCP, own.port()), Some(own.ip())));
        assert!(tcp_listeners().contains(&at));
    }
}

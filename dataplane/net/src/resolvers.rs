//! The host's resolvers.
use rustix::net::{AddressFamily, SocketType, netdevice::name_to_index, socket};
use shoal_confine::{Access, act_as_nobody, keep_files};
use std::{
    fs, io,
    net::{IpAddr, SocketAddr, SocketAddrV6},
    path::Path,
    sync::{
        OnceLock,
        mpsc::{Sender, channel},
    },
    thread,
};

/// Port of DNS (RFC 1035).
const DNS_PORT: u16 = 53;

pub(crate) const FILE: &str = "/etc/resolv.conf";

/// Takes questions for the file's text.
static READER: OnceLock<Sender<Sender<String>>> = OnceLock::new();

/// Starts a thread that may read what any user may, and write nothing. Landlock ties the other threads
/// to the present file, which may be replaced, or become a link to any place.
pub(crate) fn start_reader() -> io::Result<()> {
    let ((ask, questions), (ready, started)) = (channel::<Sender<String>>(), channel());
    thread::Builder::new().name("resolv-conf".into()).spawn(move || {
        let kept = keep_files(&[(Path::new("/"), Access::Read)]);
        let _ = ready.send(kept.and_then(|_| act_as_nobody()));
        let mut has_warned = false;
        for answer in questions {
            let text = fs::read_to_string(FILE);
            if text.as_ref().is_err_and(is_denied) && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    "changes to the host's resolvers are not detected: let all users read {FILE}"
                );
            }
            let _ = answer.send(text.unwrap_or_default());
        }
    })?;
    READER.get_or_init(|| ask);
    started.recv().map_err(io::Error::other)?
}

fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

fn read() -> Option<String> {
    match fs::read_to_string(FILE) {
        Err(error) if is_denied(&error) => {
            let (answer, text) = channel();
            READER.get()?.send(answer).ok()?;
            text.recv().ok()
        }
        other => other.ok(),
    }
}

/// The resolvers of the present `/etc/resolv.conf`.
pub(crate) fn of_host() -> Vec<SocketAddr> {
    let text = read().unwrap_or_default();
    parse(&text, |interface| {
        let socket = socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
        name_to_index(socket, interface).ok()
    })
}

/// The addresses of the host's resolvers, with those that systemd-resolved forwards to.
pub fn host_resolvers() -> Vec<IpAddr> {
    let behind = fs::read_to_string("/run/systemd/resolve/resolv.conf").unwrap_or_default();
    of_host().into_iter().chain(parse(&behind, |_| None)).map(|resolver| resolver.ip()).collect()
}

/// Reads the `nameserver` lines. `index_of` returns the index of an interface. A link-local address
/// has the interface's name or index after it: `fe80::1%eth0`.
fn parse(text: &str, index_of: impl Fn(&str) -> Option<u32>) -> Vec<SocketAddr> {
    let server = |line: &str| -> Option<SocketAddr> {
        let mut words = line.split_whitespace();
        let address = words.next().filter(|word| *word == "nameserver").and(words.next())?;
        let (address, interface) = match address.split_once('%') {
            Some((address, interface)) => (address, Some(interface)),
            None => (address, None),
        };
        let address: IpAddr = address.parse().ok()?;
        Some(match (address, interface) {
            (IpAddr::V6(v6), Some(interface)) => {
                let index = interface.parse().ok().or_else(|| index_of(interface))?;
                SocketAddrV6::new(v6, DNS_PORT, 0, index).into()
            }
            (address, _) => SocketAddr::new(address, DNS_PORT),
        })
    };
    text.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_and_other_lines_are_ignored() {
        let text = "# comment\nsearch a b\nnameserver 192.0.2.1\nnameserver ::1\nnameserver x\n\
                    nameserver fe80::1%eth0\nnameserver fe80::2%7 # a\nnameserver fe80::3%no\n";
        let found = parse(text, |interface| (interface == "eth0").then_some(3));
        let link_local = |address: &str, index| {
            SocketAddr::from(SocketAddrV6::new(address.parse().unwrap(), 53, 0, index))
        };
        let want = [
            "192.0.2.1:53".parse().unwrap(),
            "[::1]:53".parse().unwrap(),
            link_local("fe80::1", 3),
            link_local("fe80::2", 7),
        ];
        assert_eq!(found, want);
    }
}

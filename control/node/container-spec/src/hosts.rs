//! Entries of a container's `/etc/hosts`: its own, and those that its user adds.

use crate::error::SpecError;
use shoal_model::docker;
use std::net::{IpAddr, Ipv4Addr};

/// An entry: address, and names separated by spaces.
pub type HostEntry = (IpAddr, String);

/// In a user's entries, this word stands for addresses of the container's host.
const HOST_GATEWAY: &str = "host-gateway";

/// A container's entries for itself: its host name at each of its addresses, or at the loopback
/// address if it has no network.
pub fn own_hosts(addresses: &[IpAddr], hostname: &str, domain: Option<&str>) -> Vec<HostEntry> {
    let names = match (domain, hostname.split_once('.')) {
        (Some(domain), _) => format!("{hostname}.{domain} {hostname}"),
        (None, Some((first, _))) if !first.is_empty() => format!("{hostname} {first}"),
        _ => hostname.to_owned(),
    };
    match addresses {
        [] => vec![(Ipv4Addr::LOCALHOST.into(), names)],
        addresses => addresses.iter().map(|address| (*address, names.clone())).collect(),
    }
}

/// The entries of a single container's `ExtraHosts`: `NAME:ADDRESS`. `gateway` has the addresses
/// at which the container reaches its host.
///
/// # Errors
/// If an entry is invalid, or needs the gateway and there is none.
pub fn extra_hosts(
    host: &docker::HostConfig,
    gateway: &[IpAddr],
) -> Result<Vec<HostEntry>, SpecError> {
    let entry = |text: &String| {
        let is_name = |name: &str| {
            !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c == '#')
        };
        let Some((name, word)) = text.split_once([':', '=']).filter(|(name, _)| is_name(name))
        else {
            return Err(SpecError::Invalid(format!("bad format for add-host: {text:?}")));
        };
        let word = word.trim_start_matches('[').trim_end_matches(']');
        entries(word, name, gateway)?
            .ok_or_else(|| SpecError::Invalid(format!("invalid IP address in add-host: {word:?}")))
    };
    let all: Result<Vec<_>, _> = host.extra_hosts.iter().flatten().map(entry).collect();
    Ok(all?.concat())
}

/// The entries for a line of a service's `Hosts`: `ADDRESS NAME…`.
///
/// # Errors
/// Those of [`extra_hosts`].
pub fn service_host(line: &str, gateway: &[IpAddr]) -> Result<Vec<HostEntry>, SpecError> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    let names = words.collect::<Vec<_>>().join(" ");
    let found = entries(address, &names, gateway)?;
    found.filter(|_| !names.is_empty()).ok_or_else(|| invalid_entry(line))
}

/// Checks an entry of a new service. It must be one line without a comment.
///
/// # Errors
/// If it is invalid.
pub fn check_service_host(line: &str) -> Result<(), SpecError> {
    if line.contains(['#', '\n', '\r', '\0']) {
        return Err(invalid_entry(line));
    }
    service_host(line, &[Ipv4Addr::LOCALHOST.into()]).map(drop)
}

fn invalid_entry(line: &str) -> SpecError {
    SpecError::Invalid(format!(
        "invalid entry {line:?}: expected an address (or {HOST_GATEWAY}) and a name"
    ))
}

/// An entry for each address that a word stands for; `None` if it is no address.
fn entries(
    word: &str,
    names: &str,
    gateway: &[IpAddr],
) -> Result<Option<Vec<HostEntry>>, SpecError> {
    let entry = |address| (address, names.to_owned());
    match word {
        HOST_GATEWAY if gateway.is_empty() => Err(SpecError::NoGateway),
        HOST_GATEWAY => Ok(Some(gateway.iter().copied().map(entry).collect())),
        word => Ok(word.parse().ok().map(|address| vec![entry(address)])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn entry(address: &str, names: &str) -> HostEntry {
        (address.parse().unwrap(), names.to_owned())
    }

    #[test]
    fn extra_hosts_have_addresses_or_that_of_the_host() {
        let read = |text: &str, gateway: &[IpAddr]| {
            extra_hosts(&serde_json::from_value(json!({ "ExtraHosts": [text] })).unwrap(), gateway)
        };
        let gateway = &["172.17.0.1".parse().unwrap()];
        for (text, expected) in [
            ("db:10.0.0.1", entry("10.0.0.1", "db")),
            ("db:2001:db8::1", entry("2001:db8::1", "db")),
            ("db:[::1]", entry("::1", "db")),
            ("host.docker.internal:host-gateway", entry("172.17.0.1", "host.docker.internal")),
        ] {
            assert_eq!(read(text, gateway).unwrap(), [expected], "{text}");
        }
        for text in ["db", ":10.0.0.1", "db:x", "db:", "a b:10.0.0.1"] {
            assert!(matches!(read(text, gateway), Err(SpecError::Invalid(_))), "{text}");
        }
        assert!(read("x:host-gateway", &[]).unwrap_err().to_string().contains("host-gateway"));
    }

    #[test]
    fn a_container_knows_its_own_name() {
        let address = ["10.0.0.5".parse().unwrap()];
        assert_eq!(own_hosts(&address, "db", None), [entry("10.0.0.5", "db")]);
        assert_eq!(own_hosts(&address, "db.example", None), [entry("10.0.0.5", "db.example db")]);
        assert_eq!(
            own_hosts(&address, "db", Some("example")),
            [entry("10.0.0.5", "db.example db")]
        );
        assert_eq!(own_hosts(&[], "db", None), [entry("127.0.0.1", "db")]);
    }

    #[test]
    fn host_entries_need_an_address_and_a_name() {
        let gateway = ["172.17.0.1", "fd00::1"];
        let line = |text| service_host(text, &gateway.map(|address| address.parse().unwrap()));
        assert_eq!(line("10.1.1.1 db").unwrap(), [entry("10.1.1.1", "db")]);
        let host = gateway.map(|address| entry(address, "host.docker.internal"));
        assert_eq!(line("host-gateway host.docker.internal").unwrap(), host);
        assert!(line("db").unwrap_err().to_string().contains("\"db\""));
        assert!(
            service_host("host-gateway x", &[]).unwrap_err().to_string().contains("host-gateway")
        );
    }
}

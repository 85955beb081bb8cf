//! Entries of a container's `/etc/hosts`: its own, and those that its user adds.

use crate::error::SpecError;
use shoal_model::docker;
use std::net::{IpAddr, Ipv4Addr};

/// An entry: address, and names separated by spaces.
pub type HostEntry = (IpAddr, String);

/// In a user's entries, this word stands for an address of the container's host.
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

/// The entries of a single container's `ExtraHosts`: `NAME:ADDRESS`. `gateway` is the address at
/// which the container reaches its host.
///
/// # Errors
/// If an entry is invalid, or needs the gateway and there is none.
pub fn extra_hosts(
    host: &docker::HostConfig,
    gateway: Option<IpAddr>,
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
        match address(word, gateway)? {
            Some(address) => Ok((address, name.to_owned())),
            None => Err(SpecError::Invalid(format!("invalid IP address in add-host: {word:?}"))),
        }
    };
    host.extra_hosts.iter().flatten().map(entry).collect()
}

/// An entry of a service's `Hosts`: `ADDRESS NAME…`.
///
/// # Errors
/// Those of [`extra_hosts`].
pub fn service_host(line: &str, gateway: Option<IpAddr>) -> Result<HostEntry, SpecError> {
    let mut words = line.split_whitespace();
    let address = address(words.next().unwrap_or_default(), gateway)?;
    let names = words.collect::<Vec<_>>().join(" ");
    match address {
        Some(address) if !names.is_empty() => Ok((address, names)),
        _ => Err(invalid_entry(line)),
    }
}

/// Checks an entry of a new service. It must be one line without a comment.
///
/// # Errors
/// If it is invalid.
pub fn check_service_host(line: &str) -> Result<(), SpecError> {
    if line.contains(['#', '\n', '\r', '\0']) {
        return Err(invalid_entry(line));
    }
    service_host(line, Some(Ipv4Addr::LOCALHOST.into())).map(drop)
}

fn invalid_entry(line: &str) -> SpecError {
    SpecError::Invalid(format!(
        "invalid entry {line:?}: want an address (or {HOST_GATEWAY}) and a name"
    ))
}

/// The address that a word stands for; `None` if it is no address.
fn address(word: &str, gateway: Option<IpAddr>) -> Result<Option<IpAddr>, SpecError> {
    match word {
        HOST_GATEWAY => gateway.map(Some).ok_or(SpecError::NoGateway),
        word => Ok(word.parse().ok()),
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
        let read = |text: &str, gateway: Option<IpAddr>| {
            extra_hosts(&serde_json::from_value(json!({ "ExtraHosts": [text] })).unwrap(), gateway)
        };
        let gateway = Some("172.17.0.1".parse().unwrap());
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
        assert!(read("x:host-gateway", None).unwrap_err().to_string().contains("host-gateway"));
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
        let line = |text| service_host(text, Some([192, 0, 2, 9].into()));
        assert_eq!(line("10.1.1.1 db").unwrap(), ([10, 1, 1, 1].into(), "db".to_owned()));
        let host = ([192, 0, 2, 9].into(), "host.docker.internal".to_owned());
        assert_eq!(line("host-gateway host.docker.internal").unwrap(), host);
        assert!(line("db").unwrap_err().to_string().contains("\"db\""));
        assert!(
            service_host("host-gateway x", None).unwrap_err().to_string().contains("host-gateway")
        );
    }
}

//! The list of names and prefixes that a service may reach.
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    str::FromStr,
};

/// Most entries of a list. Each node with a task gets it with every change of the service.
pub const MAX_DESTINATIONS: usize = 1_000;
/// Most ports of one name. Each takes an entry in the kernel for each of the name's addresses.
pub(crate) const MAX_PORTS: usize = 16;
/// Among [`Ports`]: every port, and the protocols that have none.
pub const ALL_PORTS: u16 = 0;
/// In place of a port: the name may be looked up, and its addresses stay closed.
pub(crate) const LOOKUP: &str = "lookup";
/// Longest name and label, bytes (RFC 1035, 2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;
/// Characters of a wrong entry that a message repeats.
const MAX_SHOWN: usize = 80;

const FORMS: &str = "specify a name, *.NAME, an address or a prefix, with or without :PORT";

/// Ports of TCP and UDP, or [`ALL_PORTS`].
pub type Ports = BTreeSet<u16>;

/// Names, wildcards and prefixes, each with its ports. Its text is the value of the label.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Destinations {
    /// In lower case, without the final dot. A wildcard begins with `*`.
    names: BTreeMap<String, Ports>,
    prefixes: BTreeSet<(IpNetwork, u16)>,
}

/// Why a list is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListError {
    /// An entry cannot be read.
    #[error("{entry:?} is not allowed: {reason}")]
    Entry {
        /// Its beginning.
        entry: String,
        /// What is wrong, or what to give in its place.
        reason: String,
    },
    /// There are too many entries.
    #[error("{0} entries are more than {MAX_DESTINATIONS}; use wildcards or prefixes")]
    TooMany(usize),
}

impl Destinations {
    /// The ports at which the addresses of a name are open. `None`: it may not be looked up. The name is
    /// in lower case, without the final dot.
    pub fn ports_of(&self, name: &str) -> Option<Ports> {
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot..]).chain([""]);
        let wildcards = parents.map(|parent| self.names.get(&format!("*{parent}")));
        let mut lists = wildcards.chain([self.names.get(name)]).flatten().peekable();
        lists.peek()?;
        let ports: Ports = lists.flatten().copied().collect();
        Some(if ports.contains(&ALL_PORTS) { [ALL_PORTS].into() } else { ports })
    }

    /// Whether it lists a name or a wildcard.
    pub fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// Each prefix with one of its ports.
    pub fn prefixes(&self) -> impl Iterator<Item = (IpNetwork, u16)> + '_ {
        self.prefixes.iter().copied()
    }

    /// Whether a prefix lists an address at a port.
    pub fn has_address(&self, address: IpAddr, port: u16) -> bool {
        self.prefixes()
            .any(|(prefix, at)| prefix.contains(address) && [port, ALL_PORTS].contains(&at))
    }

    fn add(&mut self, entry: &str) -> Result<(), String> {
        if entry.contains("://") {
            return Err("specify the name without a scheme or path, as in example.com:443".into());
        }
        let (host, port) = split_port(entry);
        let host = host.replace(['[', ']'], "");
        let port = match port {
            None => Some(ALL_PORTS),
            Some(word) if word.eq_ignore_ascii_case(LOOKUP) => None,
            Some(port) => Some(port.parse().ok().filter(|port| *port > 0).ok_or(
                "after the colon specify one port from 1 to 65535, which is open for TCP and UDP",
            )?),
        };
        if let Ok(network) = host.parse() {
            let port = port.ok_or("only a name can be looked up")?;
            self.prefixes.insert((prefix(network)?, port));
            return Ok(());
        }
        let ports = self.names.entry(pattern(&host)?).or_default();
        ports.extend(port);
        match ports.len() {
            ..=MAX_PORTS => Ok(()),
            _ => Err(format!("a name has at most {MAX_PORTS} ports; without any it has all")),
        }
    }
}

/// An address of IPv6 has a port only after a bracket or the length of a prefix.
fn split_port(entry: &str) -> (&str, Option<&str>) {
    match entry.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.contains([']', '/']) => {
            (host, Some(port))
        }
        _ => (entry, None),
    }
}

fn prefix(given: IpNetwork) -> Result<IpNetwork, String> {
    let (address, first) = (given.ip(), given.network());
    if address.to_canonical() != address {
        return Err(format!("write an IPv4 address in IPv4 notation: {}", address.to_canonical()));
    }
    // It may be a slip that opens far more than was meant.
    match address == first {
        true => Ok(given),
        false => {
            let length = given.prefix();
            Err(format!("it has host bits set; specify {address} or {first}/{length}"))
        }
    }
}

/// Checks a name or wildcard, and returns it as lists have it.
pub(crate) fn pattern(text: &str) -> Result<String, &'static str> {
    let pattern = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if pattern == "*" {
        return Ok(pattern);
    }
    let name = pattern.strip_prefix("*.").unwrap_or(&pattern);
    let is_known = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let last = name.rsplit('.').next().unwrap_or_default();
    if name.contains('*') {
        Err("a wildcard is a whole first label, as in *.example.com")
    } else if !name.is_ascii() {
        Err("specify an international name in the form that begins with xn--")
    } else if !name.chars().all(is_known) || name.split('.').any(str::is_empty) {
        Err(FORMS)
    } else if last.chars().all(|c| c.is_ascii_digit()) {
        Err("it is neither an address nor a name; a port follows its name after a colon")
    } else if name.len() > MAX_NAME || name.split('.').any(|label| label.len() > MAX_LABEL) {
        Err("a name has at most 253 characters, and 63 between two dots")
    } else {
        Ok(pattern)
    }
}

/// The entry for a name, an address or a prefix at a port.
pub(crate) fn entry(host: &str, port: u16) -> String {
    match port {
        ALL_PORTS => host.to_owned(),
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

impl FromStr for Destinations {
    type Err = ListError;

    /// Reads entries with commas or white space between them.
    fn from_str(text: &str) -> Result<Destinations, ListError> {
        let words = text.split(|c: char| c == ',' || c == '\u{feff}' || c.is_whitespace());
        let entries = words.map(|word| word.trim_matches(['"', '\''])).filter(|w| !w.is_empty());
        let count = entries.clone().count();
        if count > MAX_DESTINATIONS {
            return Err(ListError::TooMany(count));
        }
        let mut all = Destinations::default();
        for entry in entries {
            all.add(entry).map_err(|reason| ListError::Entry {
                entry: entry.chars().take(MAX_SHOWN).collect(),
                reason,
            })?;
        }
        Ok(all)
    }
}

impl fmt::Display for Destinations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut entries = Vec::new();
        for (name, ports) in &self.names {
            entries.extend(ports.is_empty().then(|| format!("{name}:{LOOKUP}")));
            entries.extend(ports.iter().map(|port| entry(name, *port)));
        }
        entries.extend(self.prefixes().map(|(prefix, port)| match prefix == prefix.ip().into() {
            true => entry(&prefix.ip().to_string(), port),
            false => entry(&prefix.to_string(), port),
        }));
        f.write_str(&entries.join(","))
    }
}

impl TryFrom<String> for Destinations {
    type Error = ListError;

    fn try_from(text: String) -> Result<Destinations, ListError> {
        text.parse()
    }
}

impl From<Destinations> for String {
    fn from(destinations: Destinations) -> String {
        destinations.to_string()
    }
}

#[cfg(test)]
mod tests;

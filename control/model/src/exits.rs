//! Exits: the node through which a service's outbound traffic leaves the cluster.
//!
//! A task's own node reads the label from the task, so that it is in force before the task starts. The
//! leader says in the service's row which node the label means at present.
use crate::docker::ServiceSpec;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use shoal_labels::EGRESS_VIA;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    str::FromStr,
};

/// Prefixes in one label. The eBPF maps are sized for this many.
pub const MAX_EXIT_PREFIXES: usize = 64;
/// The option with a service's [`TableExit`]. It is no label.
pub const EXIT_OPTION: &str = "exit";
/// In the labels of an assigned task: see [`policy_set_aside`].
const POLICY_ASIDE: &str = "exit-policy";
/// The word before the prefixes.
const FOR: &str = "for";
/// Longest host name (RFC 1035, 2.3.4).
const MAX_NAME: usize = 253;
/// Enough for the longest name and [`MAX_EXIT_PREFIXES`] prefixes of IPv6, with generous spaces.
const MAX_LABEL: usize = 4_096;

/// The label `shoal.egress.via`: `node2`, `203.0.113.7`, or `home for 192.168.1.0/24,10.8.0.1`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Via {
    /// Where the traffic leaves.
    pub exit: ExitName,
    /// The destinations that it applies to, in order. Empty: all.
    pub prefixes: Vec<IpNetwork>,
}

/// An exit as a user names it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExitName {
    /// A node's host name or ID, in lower case.
    Node(String),
    /// A floating IP. The traffic leaves from its holder, with that address.
    FloatingIp(IpAddr),
}

/// Why the label cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ViaError {
    /// It does not have the label's form.
    #[error(
        "specify a node or a floating IP, optionally with prefixes, such as \"node2\" or \
         \"node2 {FOR} 192.168.1.0/24,10.8.0.0/16\""
    )]
    Form,
    /// An entry after `for` is no prefix.
    #[error("{0:?} is not an address or a prefix, such as 192.168.1.0/24")]
    Prefix(String),
    /// It has too many prefixes.
    #[error("specify at most {MAX_EXIT_PREFIXES} prefixes")]
    TooLong,
}

/// A service's exit as nodes get it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableExit {
    /// The label.
    pub via: Via,
    /// The ID of the node that it means.
    pub node_id: String,
    /// Whether the leader has lost that node.
    pub is_down: bool,
    /// The resolvers that the node uses, if all destinations take the exit.
    pub resolvers: Vec<IpAddr>,
}

impl Via {
    /// Reads a service's label. `None`: it has none.
    pub fn of(spec: &ServiceSpec) -> Option<Result<Via, ViaError>> {
        Some(spec.labels.as_ref()?.get(EGRESS_VIA)?.parse())
    }

    /// Whether packets to this address outside the cluster take the exit.
    pub fn covers(&self, address: IpAddr) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| prefix.contains(address))
    }
}

impl ExitName {
    /// The address that the traffic must have as its source, if the name is one.
    pub fn source(&self) -> Option<IpAddr> {
        match self {
            ExitName::Node(_) => None,
            ExitName::FloatingIp(address) => Some(*address),
        }
    }
}

impl FromStr for Via {
    type Err = ViaError;

    fn from_str(text: &str) -> Result<Via, ViaError> {
        if text.len() > MAX_LABEL {
            return Err(ViaError::TooLong);
        }
        let text = shoal_labels::word(text);
        let is_separator = |letter: char| letter == ',' || letter.is_whitespace();
        let mut words = text.split(is_separator).filter(|word| !word.is_empty());
        let exit = words.next().and_then(exit_name).ok_or(ViaError::Form)?;
        let Some(keyword) = words.next() else { return Ok(Via { exit, prefixes: Vec::new() }) };
        if keyword != FOR {
            return Err(ViaError::Form);
        }
        let prefixes: BTreeSet<IpNetwork> = words.map(prefix).collect::<Result<_, _>>()?;
        match prefixes.len() {
            0 => Err(ViaError::Form),
            1..=MAX_EXIT_PREFIXES => Ok(Via { exit, prefixes: prefixes.into_iter().collect() }),
            _ => Err(ViaError::TooLong),
        }
    }
}

fn exit_name(word: &str) -> Option<ExitName> {
    if let Ok(address) = word.parse::<IpAddr>() {
        return Some(ExitName::FloatingIp(address.to_canonical()));
    }
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    (word.len() <= MAX_NAME && word.chars().all(is_allowed))
        .then(|| ExitName::Node(word.to_owned()))
}

fn prefix(word: &str) -> Result<IpNetwork, ViaError> {
    let invalid = || ViaError::Prefix(shoal_common::shortened(word));
    let (address, length) = word.split_once('/').map_or((word, None), |(a, l)| (a, Some(l)));
    let address: IpAddr = address.parse().map_err(|_| invalid())?;
    // Packets never have a mapped address, so such a prefix would let them all leave directly.
    if address.to_canonical() != address {
        return Err(invalid());
    }
    let Some(length) = length else { return Ok(address.into()) };
    let length: u8 = length.parse().map_err(|_| invalid())?;
    let given = IpNetwork::new(address, length).map_err(|_| invalid())?;
    IpNetwork::new(given.network(), length).map_err(|_| invalid())
}

impl fmt::Display for ExitName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExitName::Node(name) => name.fmt(formatter),
            ExitName::FloatingIp(address) => address.fmt(formatter),
        }
    }
}

impl fmt::Display for Via {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.exit.fmt(formatter)?;
        if self.prefixes.is_empty() {
            return Ok(());
        }
        let prefixes: Vec<String> = self.prefixes.iter().map(IpNetwork::to_string).collect();
        write!(formatter, " {FOR} {}", prefixes.join(","))
    }
}

/// A service's labels as its tasks' nodes get them: without one that [`policy_set_aside`] would take for
/// the service's policy.
pub fn labels_for_nodes(mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    if labels.contains_key(EGRESS_VIA) {
        labels.remove(POLICY_ASIDE);
    }
    labels
}

/// The policy labels of a service with an exit, as a 0.7.0 leader sends them beside an empty `allow-to`.
/// `None` if there are none, or if they cannot be read. The labels then apply as they are.
pub fn policy_set_aside(labels: &BTreeMap<String, String>) -> Option<BTreeMap<String, String>> {
    labels.get(EGRESS_VIA)?;
    serde_json::from_str(labels.get(POLICY_ASIDE)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Result<String, ViaError> {
        text.parse::<Via>().map(|via| via.to_string())
    }

    #[test]
    fn a_label_as_people_type_it_reads_like_a_clean_one() {
        let clean = Ok("home for 10.8.0.1/32,192.168.1.0/24,fd00::/64".to_owned());
        for text in [
            "home for 192.168.1.0/24,10.8.0.1,fd00::/64",
            " \"Home FOR 192.168.1.7/24, 10.8.0.1,, FD00::/64,\" ",
            "home for\r\n  192.168.1.0/24\r\n  10.8.0.1\r\n  fd00::/64 10.8.0.1\r\n",
        ] {
            assert_eq!(read(text), clean, "{text:?}");
        }
        let exit = |text: &str| text.parse::<Via>().unwrap().exit;
        assert_eq!(exit("2001:DB8::7"), ExitName::FloatingIp("2001:db8::7".parse().unwrap()));
        assert_eq!(exit("for"), ExitName::Node("for".to_owned()));
    }

    #[test]
    fn a_label_that_could_mean_less_than_intended_is_rejected() {
        for text in ["", " ", "home for", "home 10.0.0.0/8", "a,b", "home:10.0.0.0/8", "10.0.0.0/8"]
        {
            assert_eq!(read(text), Err(ViaError::Form), "{text:?}");
        }
        for entry in ["nas.example", "10.0.0.0/33", "10.0/8", "10.0.0.1:80", "::ffff:10.0.0.0/104"]
        {
            assert_eq!(read(&format!("home for {entry}")), Err(ViaError::Prefix(entry.to_owned())));
        }
        let many = |count: usize| Vec::from_iter((0..count).map(|host| format!("10.0.0.{host}")));
        assert!(read(&format!("home for {}", many(MAX_EXIT_PREFIXES).join(","))).is_ok());
        let too_many = format!("home for {}", many(MAX_EXIT_PREFIXES + 1).join(","));
        assert_eq!(read(&too_many), Err(ViaError::TooLong));
    }

    #[test]
    fn a_users_label_cannot_replace_the_policy_of_a_service_with_an_exit() {
        let labels = [(EGRESS_VIA, "node2"), (POLICY_ASIDE, "{}")];
        let labels = BTreeMap::from(labels.map(|(name, text)| (name.to_owned(), text.to_owned())));
        assert_eq!(policy_set_aside(&labels), Some(BTreeMap::new()));
        assert_eq!(policy_set_aside(&labels_for_nodes(labels)), None);
    }

    proptest! {
        #[test]
        fn an_accepted_label_reads_the_same_when_it_is_written_again(
            text in r#"[ "]?(n2|N\.a|1\.2\.3\.4|::1|.)( for| FOR|,)?([ ,](10\.1\.2\.3|fd::1|.)(/[0-9]{1,3})?){0,3}"#,
        ) {
            if let Ok(via) = text.parse::<Via>() {
                prop_assert_eq!(via.to_string().parse::<Via>(), Ok(via));
            }
        }
    }
}

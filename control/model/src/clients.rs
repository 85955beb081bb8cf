//! Clients of published ports by their addresses, and the labels that admit or refuse them.
use crate::OptionError;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
pub use shoal_labels::{ALLOW_CLIENTS, DENY_CLIENTS};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// Most prefixes in one label. Every node gets them with each change of the service.
const MAX_LABEL_PREFIXES: usize = 1_000;
/// Characters of a wrong text that a message repeats.
const MAX_SHOWN: usize = 60;

/// One address, or all with a prefix. The bits beyond the prefix are zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientPrefix {
    address: IpAddr,
    length: u8,
}

/// Why a text is no [`ClientPrefix`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PrefixError {
    /// It has another form.
    #[error("{0:?} is not an IP address or prefix, such as 203.0.113.7 or 2001:db8::/32")]
    Unreadable(String),
    /// It may be a slip that would hit far more clients than were meant.
    #[error("{address}/{} has host bits set: specify {address} or {prefix}", prefix.length)]
    HostBits {
        /// The address as it was given.
        address: IpAddr,
        /// The prefix that contains it.
        prefix: ClientPrefix,
    },
}

impl ClientPrefix {
    /// The prefix of this length that contains an address. `None` if the address is shorter.
    pub fn containing(address: IpAddr, length: u8) -> Option<ClientPrefix> {
        Some(ClientPrefix { address: IpNetwork::new(address, length).ok()?.network(), length })
    }

    /// Its first address and its length.
    pub fn parts(self) -> (IpAddr, u8) {
        (self.address, self.length)
    }

    /// Reads prefixes with commas or white space between them.
    pub fn list(text: &str) -> impl Iterator<Item = Result<ClientPrefix, PrefixError>> {
        let words = text.split(|c: char| c == ',' || c == '\u{feff}' || c.is_whitespace());
        words.map(|word| word.trim_matches(['"', '\''])).filter(|w| !w.is_empty()).map(str::parse)
    }
}

impl FromStr for ClientPrefix {
    type Err = PrefixError;

    fn from_str(text: &str) -> Result<ClientPrefix, PrefixError> {
        let unreadable = || PrefixError::Unreadable(text.chars().take(MAX_SHOWN).collect());
        let (address, length) = text.split_once('/').map_or((text, None), |(a, l)| (a, Some(l)));
        let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let given: IpAddr = bare.unwrap_or(address).parse().map_err(|_| unreadable())?;
        let length = match length {
            Some(length) => length.parse().map_err(|_| unreadable())?,
            None => bits(given),
        };
        // Servers with a socket for both families log clients of IPv4 as `::ffff:a.b.c.d`.
        let address = given.to_canonical();
        let length = length.checked_sub(bits(given) - bits(address)).ok_or_else(unreadable)?;
        let prefix = ClientPrefix::containing(address, length).ok_or_else(unreadable)?;
        match prefix.address == address {
            true => Ok(prefix),
            false => Err(PrefixError::HostBits { address, prefix }),
        }
    }
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl fmt::Display for ClientPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.length == bits(self.address) {
            true => write!(f, "{}", self.address),
            false => write!(f, "{}/{}", self.address, self.length),
        }
    }
}

impl TryFrom<String> for ClientPrefix {
    type Error = PrefixError;

    fn try_from(text: String) -> Result<ClientPrefix, PrefixError> {
        text.parse()
    }
}

impl From<ClientPrefix> for String {
    fn from(prefix: ClientPrefix) -> String {
        prefix.to_string()
    }
}

/// Which clients the published ports of a service or a single container admit.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientPolicy {
    /// [`ALLOW_CLIENTS`]. `None`: all that are not refused.
    pub allow: Option<Vec<ClientPrefix>>,
    /// [`DENY_CLIENTS`].
    pub deny: Vec<ClientPrefix>,
}

impl ClientPolicy {
    /// Reads its two labels, and ignores all others.
    ///
    /// # Errors
    /// With the first entry that is refused.
    pub fn parse<'a>(
        labels: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<ClientPolicy, OptionError> {
        let mut policy = ClientPolicy::default();
        labels.into_iter().try_for_each(|(label, value)| policy.set(label, value))?;
        Ok(policy)
    }

    pub(crate) fn set(&mut self, label: &str, value: &str) -> Result<(), OptionError> {
        let read = |label| {
            let refused = |reason| OptionError::Clients { label, reason };
            let prefixes: Result<Vec<_>, _> = ClientPrefix::list(value).collect();
            let prefixes = prefixes.map_err(|error| refused(error.to_string()))?;
            match prefixes.len() {
                ..=MAX_LABEL_PREFIXES => Ok(prefixes),
                n => Err(refused(format!("{n} prefixes are more than {MAX_LABEL_PREFIXES}"))),
            }
        };
        let set = match label {
            ALLOW_CLIENTS => read(ALLOW_CLIENTS).map(|prefixes| self.allow = Some(prefixes)),
            DENY_CLIENTS => read(DENY_CLIENTS).map(|prefixes| self.deny = prefixes),
            _ => Ok(()),
        };
        // A stored list that cannot be read admits nobody.
        set.inspect_err(|_| self.allow = Some(Vec::new()))
    }

    /// Whether it admits all clients.
    pub fn is_open(&self) -> bool {
        self.allow.is_none() && self.deny.is_empty()
    }

    /// Each prefix, and whether it is admitted. The longest one that contains a client counts, and
    /// of two equal ones the later.
    pub fn rules(&self) -> impl Iterator<Item = (ClientPrefix, bool)> + '_ {
        let all = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let others = all.into_iter().filter(|_| self.allow.is_some());
        let others = others.map(|address| (ClientPrefix { address, length: 0 }, false));
        let allowed = self.allow.iter().flatten().map(|prefix| (*prefix, true));
        others.chain(allowed).chain(self.deny.iter().map(|prefix| (*prefix, false)))
    }

    /// Its labels with their values.
    pub fn labels(&self) -> impl Iterator<Item = (&'static str, String)> + '_ {
        let deny = Some(&self.deny).filter(|deny| !deny.is_empty());
        let labels = [(ALLOW_CLIENTS, self.allow.as_ref()), (DENY_CLIENTS, deny)];
        labels.into_iter().filter_map(|(label, prefixes)| {
            let prefixes: Vec<String> = prefixes?.iter().map(ClientPrefix::to_string).collect();
            Some((label, prefixes.join(",")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(labels: &[(&str, &str)]) -> Result<ClientPolicy, String> {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let labels: std::collections::BTreeMap<_, _> = labels.collect();
        let options = crate::ServiceOptions::parse(&labels).map_err(|error| error.to_string())?;
        assert_eq!(ClientPolicy::parse(&labels).as_ref(), Ok(&options.clients));
        Ok(options.clients)
    }

    fn rules(labels: &[(&str, &str)]) -> Vec<String> {
        let rule = |(prefix, admit)| format!("{}{prefix}", if admit { '+' } else { '-' });
        policy(labels).unwrap().rules().map(rule).collect()
    }

    #[test]
    fn the_usual_spellings_of_a_client_mean_the_same() {
        let text =
            "\u{feff}\"192.0.2.7/32\", ::ffff:192.0.2.7,,\r\n[2001:DB8::1] ::ffff:10.0.0.0/104";
        let read: Vec<String> = ClientPrefix::list(text).map(|p| p.unwrap().to_string()).collect();
        assert_eq!(read, ["192.0.2.7", "192.0.2.7", "2001:db8::1", "10.0.0.0/8"]);
    }

    #[test]
    fn a_wrong_entry_is_refused_by_its_name() {
        for wrong in ["10.0.0", "10.0.0.0/33", "::/129", "example.com", "10.0.0.1:80", "10.0.0.0/"]
        {
            let refusal = policy(&[(DENY_CLIENTS, &format!("::1,{wrong}"))]).unwrap_err();
            assert!(refusal.contains(DENY_CLIENTS) && refusal.contains(wrong), "{refusal}");
        }
        let refusal = policy(&[(ALLOW_CLIENTS, "203.0.113.7/2")]).unwrap_err();
        assert!(refusal.ends_with("specify 203.0.113.7 or 192.0.0.0/2"), "{refusal}");
        let many = "::1,".repeat(MAX_LABEL_PREFIXES + 1);
        assert!(policy(&[(ALLOW_CLIENTS, &many)]).unwrap_err().contains("more than 1000"));
    }

    #[test]
    fn a_list_of_allowed_clients_refuses_all_others_of_both_families() {
        let both = [(ALLOW_CLIENTS, "10.0.0.0/8"), (DENY_CLIENTS, "10.1.1.1")];
        assert_eq!(rules(&both), ["-0.0.0.0/0", "-::/0", "+10.0.0.0/8", "-10.1.1.1"]);
        assert_eq!(rules(&[(ALLOW_CLIENTS, "")]), ["-0.0.0.0/0", "-::/0"]);
        assert!(policy(&[(DENY_CLIENTS, "")]).unwrap().is_open());
    }
}

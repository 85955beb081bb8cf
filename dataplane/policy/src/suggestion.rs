//! The labels that would have allowed just what a service was seen to do.
use crate::destinations::{ALL_PORTS, LOOKUP, MAX_DESTINATIONS, MAX_PORTS, Ports, entry, pattern};
use serde::{Deserialize, Serialize};
use shoal_labels::{ALLOW_FROM, ALLOW_TO};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Port of DNS (RFC 1035).
const DNS: u16 = 53;
/// Stands for the clients of published ports and routes among the callers.
const OUTSIDE: &str = "outside";
/// Most examples in a note.
const MAX_SHOWN: usize = 5;

/// What one node has seen of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Observation {
    /// How long the node has watched it. `None`: it has had no task of it meanwhile.
    pub seconds: Option<u64>,
    /// Names that a resolver has answered, with the ports of the connections to them.
    pub names: BTreeMap<String, Ports>,
    /// Destinations that no name opens.
    pub addresses: BTreeMap<IpAddr, Ports>,
    /// Who has connected to it.
    pub callers: BTreeSet<SeenCaller>,
    /// Whether there was more than a node records.
    pub overflowed: bool,
}

/// A service that has connected to a port of the watched one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SeenCaller {
    /// Hash of its id, as the kernel has it.
    pub id: u64,
    /// `None`: the node knows no service of that id.
    pub name: Option<String>,
    /// [`ALL_PORTS`] for a protocol that has none.
    pub port: u16,
}

/// What the specification of the watched service adds.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// Its name.
    pub name: String,
    /// Its stack.
    pub stack: Option<String>,
    /// Its own resolvers.
    pub resolvers: Vec<IpAddr>,
    /// Whether it publishes ports or has routes.
    pub is_public: bool,
    /// How many callers its label may name. `None`: callers are not watched.
    pub max_callers: Option<usize>,
}

/// Labels for a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Suggestion {
    /// Name of the service.
    pub service: String,
    /// The longest time for which a node has watched it.
    pub seconds: u64,
    /// The labels. There are none if no node has watched it.
    pub labels: BTreeMap<String, String>,
    /// What to know before using them.
    pub notes: Vec<String>,
}

/// Joins what all nodes have seen. It makes up no wildcard and no prefix.
pub fn suggest(subject: &Subject, seen: &[Observation]) -> Suggestion {
    let mut suggestion = Suggestion { service: subject.name.clone(), ..Suggestion::default() };
    let notes = &mut suggestion.notes;
    let Some(seconds) = seen.iter().filter_map(|one| one.seconds).max() else {
        notes.push("none of its tasks has run since watching began".to_owned());
        return suggestion;
    };
    suggestion.seconds = seconds;
    if seen.iter().any(|one| one.overflowed) {
        notes.push(
            "suggestions are incomplete: the service exceeded the node's recording limit"
                .to_owned(),
        );
    }
    suggestion.labels.insert(ALLOW_TO.to_owned(), destinations(subject, seen, notes).join(","));
    if let Some(most) = subject.max_callers {
        let callers = callers(subject, most, seen, notes);
        suggestion.labels.insert(ALLOW_FROM.to_owned(), callers.join(","));
    }
    suggestion
}

fn destinations(subject: &Subject, seen: &[Observation], notes: &mut Vec<String>) -> Vec<String> {
    // A container chooses the names. One with an asterisk must not become a wildcard.
    let is_name = |name: &str| !name.contains('*') && pattern(name).is_ok_and(|read| read == name);
    let mut names = joined(seen.iter().flat_map(|one| &one.names));
    let odd = names.extract_if(.., |name, _| !is_name(name)).map(|(name, _)| format!("{name:?}"));
    note(notes, "left out, as a list cannot have such names", odd);
    let mut addresses = joined(seen.iter().flat_map(|one| &one.addresses));
    let unnamed = addresses.keys().filter(|address| !subject.resolvers.contains(address));
    let text = "reached without a name, or by one that was looked up before the watch began or \
                leads to the host";
    note(notes, text, unnamed.map(ToString::to_string));
    for resolver in &subject.resolvers {
        addresses.entry(resolver).or_default().insert(DNS);
    }
    let text = "its own resolvers, which it can ask for any name";
    note(notes, text, subject.resolvers.iter().map(ToString::to_string));
    let names = names.into_iter().map(|(name, ports)| (name.clone(), ports));
    let addresses = addresses.into_iter().map(|(address, ports)| (address.to_string(), ports));
    let entries = names.chain(addresses).flat_map(|(host, ports)| entries(&host, &ports));
    let entries = Vec::from_iter(entries);
    if entries.len() > MAX_DESTINATIONS {
        notes.push(format!(
            "{ALLOW_TO} takes at most {MAX_DESTINATIONS} entries: combine these {} into wildcards \
             and prefixes",
            entries.len()
        ));
    }
    entries
}

fn callers(
    subject: &Subject,
    most: usize,
    seen: &[Observation],
    notes: &mut Vec<String>,
) -> Vec<String> {
    let in_stack = subject.stack.as_ref().map(|stack| format!("{stack}_")).unwrap_or_default();
    let mut callers: BTreeMap<&str, Ports> = BTreeMap::new();
    let all = || seen.iter().flat_map(|one| &one.callers);
    for SeenCaller { name, port, .. } in all() {
        let Some(name) = name else { continue };
        let short = name.strip_prefix(&in_stack).filter(|short| !["", OUTSIDE].contains(short));
        callers.entry(short.unwrap_or(name)).or_default().insert(*port);
    }
    if all().any(|caller| caller.name.is_none()) {
        let text =
            "a standalone container or a removed service has connected, which no list can name";
        notes.push(text.to_owned());
    }
    let room = most - usize::from(subject.is_public);
    let mut listed = Vec::from_iter(callers.iter().flat_map(|(name, ports)| entries(name, ports)));
    if listed.len() > room {
        notes.push(format!("{ALLOW_FROM} takes {most} entries, so the callers have no ports"));
        listed = callers.into_keys().map(str::to_owned).collect();
    }
    if subject.is_public {
        notes.push(format!("{OUTSIDE} is listed because it publishes ports or has routes"));
        listed.push(OUTSIDE.to_owned());
    }
    listed
}

fn joined<'a, K: Ord>(all: impl Iterator<Item = (&'a K, &'a Ports)>) -> BTreeMap<&'a K, Ports> {
    let mut joined: BTreeMap<&K, Ports> = BTreeMap::new();
    all.for_each(|(key, ports)| joined.entry(key).or_default().extend(ports));
    joined
}

fn entries(host: &str, ports: &Ports) -> Vec<String> {
    if ports.is_empty() {
        vec![format!("{host}:{LOOKUP}")]
    } else if ports.contains(&ALL_PORTS) || ports.len() > MAX_PORTS {
        vec![host.to_owned()]
    } else {
        ports.iter().map(|port| entry(host, *port)).collect()
    }
}

/// Adds a note with the first of these examples, if there are any.
fn note(notes: &mut Vec<String>, text: &str, examples: impl Iterator<Item = String>) {
    let mut examples = Vec::from_iter(examples);
    if examples.len() > MAX_SHOWN {
        let more = examples.drain(MAX_SHOWN..).count();
        examples.push(format!("and {more} more"));
    }
    if !examples.is_empty() {
        notes.push(format!("{text}: {}", examples.join(", ")));
    }
}

#[cfg(test)]
mod tests;

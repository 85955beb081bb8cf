//! Entries of a policy that allow a service only some ports or requests.
use super::{OUTSIDE, caller_name};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Methods and paths of one entry.
const MAX_WORDS: usize = 32;
const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// Such an entry: `NAME[:PORT] [METHOD...] [/PATH...]`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Limited {
    /// Name of the service.
    pub from: String,
    /// `None`: every HTTP port.
    pub port: Option<u16>,
    /// In upper case. Empty: all.
    pub methods: Vec<String>,
    /// Beginnings of paths, without a last slash. Empty: all.
    pub prefixes: Vec<String>,
}

impl Limited {
    /// Reads an entry. The error is what to give in its place.
    pub(super) fn parse(text: &str) -> Result<Limited, &'static str> {
        let mut words = text.split_whitespace();
        let first = words.next().unwrap_or_default();
        let (name, port) = first.split_once(':').map_or((first, None), |(n, p)| (n, Some(p)));
        let from = caller_name(name).ok_or(super::POLICY_ENTRIES)?;
        if from == OUTSIDE {
            return Err("outside without a port, method or path: it reaches only published ports \
                        and routes");
        }
        let port = port.map(|port| port.parse().ok().filter(|port| *port > 0));
        let port = port.map(|port| port.ok_or("a port from 1 to 65535 after the colon"));
        let mut entry =
            Limited { from: from.to_owned(), port: port.transpose()?, ..Limited::default() };
        for (index, word) in words.enumerate() {
            let method = word.to_ascii_uppercase();
            if index == MAX_WORDS {
                return Err("at most 32 methods and paths for a service");
            } else if word.starts_with('/') {
                entry.prefixes.push(prefix(word)?.to_owned());
            } else if METHODS.contains(&method.as_str()) {
                entry.methods.push(method);
            } else {
                return Err("commas between services, and after a service only methods such as \
                            GET and paths that begin with /");
            }
        }
        if entry.prefixes.contains(&String::new()) {
            entry.prefixes = vec!["/".to_owned()];
        }
        Ok(entry)
    }

    /// Whether it names methods or paths, so that each request has to be checked.
    pub fn is_by_request(&self) -> bool {
        !self.methods.is_empty() || !self.prefixes.is_empty()
    }
}

fn prefix(path: &str) -> Result<&str, &'static str> {
    let path = path.strip_suffix('/').unwrap_or(path);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:@+=".contains(c);
    let is_segment = |s: &str| !matches!(s, "" | "." | "..") && s.chars().all(is_plain);
    match path.split('/').skip(1).all(is_segment) {
        true => Ok(path),
        false => Err("paths such as /api/orders, without *, %, ? or dots as a segment: each \
                      allows all that is below it"),
    }
}

impl fmt::Display for Limited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.from)?;
        self.port.iter().try_for_each(|port| write!(f, ":{port}"))?;
        self.methods.iter().chain(&self.prefixes).try_for_each(|word| write!(f, " {word}"))
    }
}

/// Whether an entry of a policy is more than a name.
pub(super) fn is_limited(entry: &str) -> bool {
    entry.trim().contains(|c: char| c == ':' || c.is_whitespace())
}
